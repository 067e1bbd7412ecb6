// Restricts the static binary to /etc/hosts and DNS, which are built into glibc since 2.34.
//
// Otherwise glibc loads the modules that /etc/nsswitch.conf names, such as `myhostname` or `resolve`. They belong to
// the glibc of that machine, and with another version the first lookup crashes the process.
#include <nss.h>

#if !__GLIBC_PREREQ(2, 34)
#error "the static binary needs glibc 2.34 or newer on the build machine"
#endif

__attribute__((constructor)) static void use_built_in_resolvers(void) {
    __nss_configure_lookup("hosts", "files dns");
}
