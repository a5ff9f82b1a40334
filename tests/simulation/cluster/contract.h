/*
 * tests/simulation/cluster/contract.h: makes the calls of a node to a new etcd of three members,
 * and prints their results. tests/cluster/test_etcd_model.py compares the output for the model with
 * that for the real etcd.
 */
#ifndef TESTS_SIMULATION_CLUSTER_CONTRACT_H
#define TESTS_SIMULATION_CLUSTER_CONTRACT_H

#define CONTRACT_MEMBERS 3

/* Each line of a result begins with "> ". Two members are killed in the end. */
void print_contract(const char *const urls[CONTRACT_MEMBERS], void (*kill_member)(int member));

#endif
