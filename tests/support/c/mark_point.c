/*
 * libcheck writes the location of every passed assertion to a file, in case the test process dies
 * before the next one. With CK_FORK=no, which the suite sets, nobody reads that file, but loops of
 * assertions spend most of their time on it. This wrapper skips the write in that mode.
 */
#include <stdlib.h>
#include <string.h>

void __wrap__mark_point(const char *file, int line);
void __real__mark_point(const char *file, int line);

static bool marks_are_read = true;

__attribute__((constructor)) static void read_fork_mode(void)
{
    const char *forks = getenv("CK_FORK");
    marks_are_read = forks == NULL || strcmp(forks, "no") != 0;
}

void __wrap__mark_point(const char *file, int line)
{
    if (marks_are_read)
        __real__mark_point(file, line);
}
