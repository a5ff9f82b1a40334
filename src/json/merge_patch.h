/*
 * json/merge_patch.h: applies a JSON Merge Patch (RFC 7396) to JSON text, without building a tree
 * of that text. Thread safe.
 */
#ifndef JSON_MERGE_PATCH_H
#define JSON_MERGE_PATCH_H

#include <stddef.h>

#include <varve/slice.h>

#include "base/buf.h"
#include "base/status.h"

/*
 * Replaces `out` with the result of applying `patch` to `target`. `patch` must have passed
 * document_check, and must be smaller than 4 GiB. Takes time linear in the sizes of both.
 *
 * Whatever the patch doesn't name keeps its bytes, including white space. A changed field keeps its
 * place and the spelling of its name. New fields come last in their object, in the patch's order.
 * The patch's own white space is dropped.
 *
 * Returns VARVE_INVALID if scanner_check_grammar rejects `target`, or VARVE_NO_MEMORY.
 */
MUST_CHECK enum varve_status merge_patch_apply(struct varve_slice target, struct varve_slice patch,
                                               struct buf *out);

/* Returns the memory that merge_patch_apply takes for its result and its index of the patch. */
size_t merge_patch_memory_bytes(struct varve_slice target, struct varve_slice patch);

#endif
