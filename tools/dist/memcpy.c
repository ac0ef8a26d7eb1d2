/* musl's memcpy for x86-64 uses `rep movs`, which takes long to start. Rust calls it for every short string and moved value.
 * So the linker sends all calls here (--wrap), and only long copies go on to musl. */
#include <stddef.h>

void *__real_memcpy(void *to, const void *from, size_t size);

/* Copies the first and the last `n` bytes, which may overlap. A constant size compiles to plain moves. */
#define COPY_ENDS(n) (__builtin_memcpy(to, from, n), __builtin_memcpy(to + size - n, from + size - n, n))

void *__wrap_memcpy(char *to, const char *from, size_t size) {
    if (size > 2048) return __real_memcpy(to, from, size);
    if (size >= 32) {
        for (size_t done = 32; done + 32 < size; done += 32) __builtin_memcpy(to + done, from + done, 32);
        COPY_ENDS(32);
    } else if (size >= 16) COPY_ENDS(16);
    else if (size >= 8) COPY_ENDS(8);
    else if (size >= 4) COPY_ENDS(4);
    else if (size >= 2) COPY_ENDS(2);
    else if (size == 1) *to = *from;
    return to;
}
