/*
 * tests/support/c/kernel.h: probes for features of Linux that a sandbox or a file system may lack.
 * Each function tries its feature with plain system calls, so a fault of varve cannot make it skip.
 * Like suite_require, it returns false if the test is skipped and must return.
 */
#ifndef TESTS_SUPPORT_C_KERNEL_H
#define TESTS_SUPPORT_C_KERNEL_H

/* The link count of a temporary file falls when one of its names is removed. */
bool kernel_require_link_counts(void);

/* mincore reports a page as absent until it is used. */
bool kernel_require_mincore(void);

/* madvise knows MADV_POPULATE_WRITE, as it does since Linux 5.14. */
bool kernel_require_populate_write(void);

/* This process can take the file system identity of the user `uid`. */
bool kernel_require_setfsuid(unsigned uid);

#endif
