/* A static glibc still loads the modules that /etc/nsswitch.conf names, such as mdns or systemd, and can crash in those of another
 * glibc version. This keeps it to its built-in sources: /etc/hosts and DNS. musl has no modules. */
#include <stdlib.h>

#ifdef __GLIBC__
#if !__GLIBC_PREREQ(2, 34)
#error "a static binary needs musl, or glibc 2.34 or later: older versions cannot resolve names without shared libraries"
#endif
#include <nss.h>

__attribute__((constructor)) static void use_built_in_sources(void) {
    __nss_configure_lookup("hosts", "files dns");
    __nss_configure_lookup("passwd", "files");
}
#endif
