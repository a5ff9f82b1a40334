/*
 * tests/simulation/cluster/network.h: the links between three hosts. Host i has node i of varve and
 * member i of etcd.
 */
#ifndef TESTS_SIMULATION_CLUSTER_NETWORK_H
#define TESTS_SIMULATION_CLUSTER_NETWORK_H

#include <string.h>

#include "simulator.h"

#define HOSTS 3
#define NO_HOST (-1)

/* The faults are counts, because they may overlap. */
extern struct network {
    uint64_t latency, bytes_per_ms;
    unsigned isolated[HOSTS];   /* from both other hosts */
    unsigned cut[HOSTS][HOSTS]; /* a node from another host, which its member still reaches */
    unsigned slow[HOSTS];
    unsigned lossy; /* connections break at random, before a request or before its response */
} network;

/* Hosts are called host0 to host2. Returns the number of the one in this name or URL. */
static inline int host_in(const char *text)
{
    return strstr(text, "host")[strlen("host")] - '0';
}

static inline bool network_reaches(int node, int host)
{
    return node == host ||
           !(network.isolated[node] || network.isolated[host] || network.cut[node][host]);
}

/* Sleeps for as long as a message of that size takes. */
static inline void network_delay(int from, int to, size_t bytes)
{
    uint64_t duration = random_between(20, 70);
    if (from != to)
        duration += random_between(network.latency / 2, network.latency * 3 / 2) +
                    bytes * MILLISECOND / network.bytes_per_ms;
    if (from != to && (network.slow[from] || network.slow[to]))
        duration += random_magnitude(5 * MILLISECOND, 600 * MILLISECOND);
    sim_sleep(duration);
}

#endif
