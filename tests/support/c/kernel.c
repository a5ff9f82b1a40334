/* Implements kernel.h. */
#include "kernel.h"

#include <fcntl.h>
#include <sys/fsuid.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "os/libc_compat.h"
#include "suite.h"
#include "tmpdir.h"

bool kernel_require_link_counts(void)
{
    struct tmpdir dir;
    struct stat info;
    tmpdir_make(&dir);
    const char *first = tmpdir_path(&dir, "first"), *second = tmpdir_path(&dir, "second");
    must(close(creat(first, 0600)) == 0);

    const bool works = link(first, second) == 0 && stat(second, &info) == 0 && info.st_nlink == 2 &&
                       unlink(first) == 0 && stat(second, &info) == 0 && info.st_nlink == 1;
    tmpdir_remove(&dir);
    return suite_require(works, "link counts that follow the names of a file");
}

/* Here and below, the kernel rounds a length of 1 up to a page. */
static void *map_one_page(void)
{
    void *page = mmap(NULL, 1, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    must(page != MAP_FAILED);
    return page;
}

bool kernel_require_mincore(void)
{
    void *page = map_one_page();
    unsigned char state = 0;
    const bool works = mincore(page, 1, &state) == 0 && (state & 1) == 0;
    munmap(page, 1);
    return suite_require(works, "a mincore that tells which pages are resident");
}

bool kernel_require_populate_write(void)
{
    void *page = map_one_page();
    const bool works = madvise(page, 1, MADV_POPULATE_WRITE) == 0;
    munmap(page, 1);
    return suite_require(works, "MADV_POPULATE_WRITE");
}

bool kernel_require_setfsuid(unsigned uid)
{
    const int own = setfsuid(uid); /* each call returns the previous identity */
    return suite_require(setfsuid((uid_t)own) == (int)uid, "setfsuid");
}
