// With this library (LD_PRELOAD), the wall and boot clocks are ahead by the seconds in the file SLEPT_FILE, a 64-bit
// integer. The monotonic clock stays as it is, because Linux stops it during a suspend.
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int slept_file = -1;

__attribute__((constructor)) static void open_slept_file(void) {
  slept_file = open(getenv("SLEPT_FILE"), O_RDONLY | O_CLOEXEC);
}

int clock_gettime(clockid_t clock, struct timespec *reading) {
  int failed = syscall(SYS_clock_gettime, clock, reading);
  int counts_sleep = clock == CLOCK_REALTIME || clock == CLOCK_BOOTTIME;
  int64_t slept;
  if (!failed && counts_sleep && pread(slept_file, &slept, sizeof slept, 0) == sizeof slept) reading->tv_sec += slept;
  return failed;
}
