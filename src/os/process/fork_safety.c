/*
 * The list of descriptors is locked during a fork, so that the child finds it consistent. The child
 * closes its copies. This releases no file lock, because the parent's descriptors keep the file
 * open.
 */
#include "os/process/fork_safety.h"

#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stddef.h>
#include <unistd.h>

#define FD_MIN 3 /* above standard input, output and error */

unsigned process_forks;

static pthread_mutex_t list_lock = PTHREAD_MUTEX_INITIALIZER;
/* Guarded by list_lock, as are the links of their members, which a neighbor changes. */
static struct process_fd *list;
static struct process_fd_cache *fd_caches;

static void before_fork(void)
{
    pthread_mutex_lock(&list_lock);
}

static void in_parent(void)
{
    pthread_mutex_unlock(&list_lock);
}

static void in_child(void)
{
    process_forks++;
    for (struct process_fd *own = list; own != NULL; own = own->next) {
        close(own->fd);
        own->fd = -1;
    }
    fd_caches = NULL; /* forget the parent's caches: their mutexes may stay locked forever */
    pthread_mutex_unlock(&list_lock);
}

static void install_fork_handlers(void)
{
    /* If this fails for lack of memory, forks are not detected. */
    (void)pthread_atfork(before_fork, in_parent, in_child);
}

void process_watch_forks(void)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, install_fork_handlers);
}

void close_keeping_errno(int fd)
{
    const int error = errno;
    close(fd);
    errno = error;
}

int process_move_fd(int fd)
{
    if (fd < 0 || fd >= FD_MIN)
        return fd;
    int moved = fcntl(fd, F_DUPFD_CLOEXEC, FD_MIN);
    close_keeping_errno(fd);
    return moved;
}

void process_fd_init(struct process_fd *own, int fd)
{
    process_watch_forks();
    pthread_mutex_lock(&list_lock);
    *own = (struct process_fd){.next = list, .link = &list, .fd = fd};
    if (list != NULL)
        list->link = &own->next;
    list = own;
    pthread_mutex_unlock(&list_lock);
}

void process_fd_close(struct process_fd *own)
{
    pthread_mutex_lock(&list_lock);
    const bool is_listed = own->link != NULL;
    if (is_listed)
        *own->link = own->next;
    if (own->next != NULL)
        own->next->link = own->link;
    pthread_mutex_unlock(&list_lock);
    if (is_listed && own->fd >= 0)
        close(own->fd);
    *own = (struct process_fd){0};
}

void process_fd_cache_add(struct process_fd_cache *cache)
{
    process_watch_forks();
    pthread_mutex_lock(&list_lock);
    cache->next = fd_caches;
    cache->link = &fd_caches;
    if (fd_caches != NULL)
        fd_caches->link = &cache->next;
    fd_caches = cache;
    pthread_mutex_unlock(&list_lock);
}

void process_fd_cache_remove(struct process_fd_cache *cache)
{
    pthread_mutex_lock(&list_lock);
    if (cache->link != NULL)
        *cache->link = cache->next;
    if (cache->next != NULL)
        cache->next->link = cache->link;
    cache->next = NULL;
    cache->link = NULL;
    pthread_mutex_unlock(&list_lock);
}

bool process_close_idle_fds(void)
{
    int error = errno;
    bool closed = false;
    pthread_mutex_lock(&list_lock);
    for (struct process_fd_cache *cache = fd_caches; cache != NULL; cache = cache->next)
        closed = cache->close_idle(cache) || closed;
    pthread_mutex_unlock(&list_lock);
    errno = error;
    return closed;
}

void process_open_stdio(void)
{
    /* open returns the lowest free descriptor, so the loop ends with the first one above 2. */
    int fd = -1;
    do
        fd = open("/dev/null", O_RDWR);
    while (fd >= 0 && fd < FD_MIN);
    if (fd >= 0)
        close(fd);
}
