/*
 * The programs in bin/ of the portable archive, and its etcd. Each starts the real program of its
 * name in lib/varve, with the dynamic loader and the libraries from there. README.md says why.
 *
 * It is linked statically, with LIBRARIES defined as the path from its own folder to lib/varve.
 */
#define _GNU_SOURCE
#include <err.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/auxv.h>
#include <unistd.h>

#define EXIT_CANNOT_EXECUTE 127

int main(int count, char **arguments)
{
    /* Unlike argv[0], this is the path that was executed. It needs no /proc. */
    char *own = realpath((const char *)getauxval(AT_EXECFN), NULL);
    if (own == NULL)
        err(EXIT_CANNOT_EXECUTE, "cannot find its own file");
    if (strpbrk(own, ":;$") != NULL) /* these have a meaning in the loader's search path */
        errx(EXIT_CANNOT_EXECUTE, "%s: move it to a path without ':', ';' and '$'", own);

    /* The kernel names a process after the executed file, so each program has a link to the loader
     * with its own name. */
    const char *name = strrchr(own, '/') + 1;
    char *libraries = NULL, *loader = NULL, *program = NULL;
    if (asprintf(&libraries, "%.*s" LIBRARIES, (int)(name - own), own) < 0 ||
        asprintf(&loader, "%s/loader/%s", libraries, name) < 0 ||
        asprintf(&program, "%s/%s", libraries, name) < 0)
        err(EXIT_CANNOT_EXECUTE, NULL);

    /* The program's arguments and their final NULL follow those of the loader. */
    char *const first[] = {loader, "--library-path", libraries, "--argv0", own, program};
    const size_t first_count = sizeof first / sizeof *first;
    char **all = calloc(first_count + (size_t)count + 1, sizeof *all);
    if (all == NULL)
        err(EXIT_CANNOT_EXECUTE, NULL);
    memcpy(all, first, sizeof first);
    memcpy(all + first_count, arguments + 1, (size_t)count * sizeof *all);

    execv(loader, all);
    err(EXIT_CANNOT_EXECUTE, "needs the rest of its archive, so link to it and do not copy it: %s",
        loader);
}
