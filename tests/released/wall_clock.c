// A process that is started with this library (LD_PRELOAD) has another wall clock: WALL_CLOCK_AHEAD seconds ahead of the machine's, or
// behind it where that is negative. Its monotonic clock stays as it is.
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *reading) {
  int failed = syscall(SYS_clock_gettime, clock, reading);
  const char *ahead = getenv("WALL_CLOCK_AHEAD");
  if (!failed && clock == CLOCK_REALTIME && ahead) reading->tv_sec += atoll(ahead);
  return failed;
}

// PostgreSQL reads the time with this function.
int gettimeofday(struct timeval *reading, void *zone) {
  struct timespec now;
  int failed = clock_gettime(CLOCK_REALTIME, &now);
  *reading = (struct timeval){now.tv_sec, now.tv_nsec / 1000};
  return failed;
}
