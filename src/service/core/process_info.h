/*
 * service/core/process_info.h: the kernel's figures about this process. It only reads. Thread safe.
 */
#ifndef SERVICE_CORE_PROCESS_INFO_H
#define SERVICE_CORE_PROCESS_INFO_H

#include <stdint.h>

struct process_info {
    double cpu_seconds;
    uint64_t resident_bytes, virtual_bytes;
    uint64_t open_fds, max_fds;
};

/* Fills in `ret_info`, which must be zeroed. Figures that are not available stay 0. */
void process_info_read(struct process_info *ret_info);

#endif
