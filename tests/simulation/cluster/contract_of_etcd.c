/*
 * Prints the results of contract.h for a real etcd. The arguments are the URLs of its three
 * members, and then their process ids.
 */
#include <poll.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "contract.h"
#include "must.h"

static char **process_ids;

/* Returns when the process has exited. */
static void kill_member(int member)
{
    const pid_t pid = (pid_t)strtol(process_ids[member], NULL, 10);
    struct pollfd process = {.fd = (int)syscall(SYS_pidfd_open, pid, 0), .events = POLLIN};
    must(process.fd >= 0 && kill(pid, SIGKILL) == 0 && poll(&process, 1, -1) == 1);
}

int main(int argc, char **argv)
{
    must(argc == 1 + 2 * CONTRACT_MEMBERS);
    process_ids = &argv[1 + CONTRACT_MEMBERS];
    print_contract((const char *const *)&argv[1], kill_member);
    return EXIT_SUCCESS;
}
