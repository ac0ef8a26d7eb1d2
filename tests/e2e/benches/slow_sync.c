// For LD_PRELOAD: each sync takes 20 ms longer, as on a slow network disk.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <unistd.h>

static int after_delay(const char *name, int file) {
    int (*sync_file)(int) = (int (*)(int))dlsym(RTLD_NEXT, name);
    usleep(20 * 1000);
    return sync_file(file);
}

int fsync(int file) { return after_delay("fsync", file); }

int fdatasync(int file) { return after_delay("fdatasync", file); }
