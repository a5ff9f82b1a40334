/* Prints the results of contract.h for the model. */
#include "contract.h"
#include "etcd_model.h"
#include "machine.h"

static void kill_member(int member)
{
    etcd_faults.down[member]++;
}

static void *make_calls(void *context)
{
    print_contract(etcd_urls, kill_member);
    return NULL;
}

static void run(void)
{
    static struct machine machine;
    machine_init(&machine, "host0");
    etcd_start();
    sim_join(sim_spawn(&machine, "client", make_calls, NULL));
}

int main(int argc, char **argv)
{
    return sim_main(argc, argv, &(struct scenario){run, 1, (const char *const[]){NULL}});
}
