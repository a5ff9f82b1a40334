/* varve/attributes.h: what the store keeps about a value, beside its bytes and its revision. */
#ifndef VARVE_ATTRIBUTES_H
#define VARVE_ATTRIBUTES_H

#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

/* The latest modification time that can be stored; it is in the year 10889. */
#define VARVE_MODIFIED_AT_MS_MAX ((UINT64_C(1) << 48) - 1)

/* A zeroed struct describes an ordinary put. What a read returns can be written again as it is. */
struct varve_attributes {
    /* When the key expires, in Unix milliseconds; 0: never. A write also accepts a result of
     * varve_expiry_after_ms. The remaining time is fixed when the batch is first written; setting
     * the wall clock later does not change it. */
    uint64_t expires_at_ms;

    /* When the value was last changed, in Unix milliseconds. In a write, 0 stands for the
     * wall-clock time of the commit; give another time to keep that of a copied value. Times go
     * back if the clock does, so use revisions to order writes. */
    uint64_t modified_at_ms;

    uint64_t reserved[2]; /* for later attributes; must be 0 */
};

#ifdef __cplusplus
}
#endif
#endif
