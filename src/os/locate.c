#include "os/locate.h"

#include <errno.h>
#include <libgen.h>
#include <stdio.h>
#include <sys/auxv.h>
#include <unistd.h>

bool locate_own_program(char ret_path[PATH_MAX])
{
    /* The archive's launcher starts the dynamic loader as a program, so the kernel has mapped no
     * interpreter, and /proc/self/exe is the loader. The launcher's path is then in argv[0]. */
    if (getauxval(AT_BASE) == 0 && program_invocation_name[0] == '/')
        return snprintf(ret_path, PATH_MAX, "%s", program_invocation_name) < PATH_MAX;

    const ssize_t size = readlink("/proc/self/exe", ret_path, PATH_MAX);
    if (size <= 0 || size == PATH_MAX)
        return false;
    ret_path[size] = '\0';
    return true;
}

bool locate_sibling_program(const char *relative_path, char ret_path[PATH_MAX])
{
    char own[PATH_MAX];
    return locate_own_program(own) &&
           snprintf(ret_path, PATH_MAX, "%s/%s", dirname(own), relative_path) < PATH_MAX &&
           access(ret_path, X_OK) == 0;
}

const char *locate_system_cas(void)
{
    static const char *const paths[] = {
        "/etc/ssl/certs/ca-certificates.crt",                /* Debian, Arch, Alpine, NixOS */
        "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem", /* Fedora, RHEL, Amazon Linux */
        "/etc/ssl/ca-bundle.pem",                            /* SUSE */
        "/etc/ssl/cert.pem",                                 /* OpenSSL's own default */
        NULL,
    };

    const char *const *path = paths;
    while (*path != NULL && access(*path, R_OK) != 0)
        path++;
    return *path;
}
