/*
 * service/config/managed_token_list.h: the text of the list of managed tokens, and its file beside
 * the store. The text is that of a token file, after this line:
 *
 *     # varve tokens, checksum 1c291ca3, version 1798407306000
 *
 * The checksum is the CRC-32C of all that follows its digits. An empty text is the list of a server
 * that never had a managed token, and has the version 0. Thread safe.
 */
#ifndef SERVICE_CONFIG_MANAGED_TOKEN_LIST_H
#define SERVICE_CONFIG_MANAGED_TOKEN_LIST_H

#include "service/config/token_auth.h"
#include "service/config/value_quoting.h"

/* Replaces the content of `out` with the text of `list`, including its version and checksum.
 * VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status managed_list_encode(const struct token_list *list, uint64_t version,
                                                 struct buf *out);

/* Returns the version of the list in `text`; 0: the text is empty or damaged. */
uint64_t managed_list_version(struct varve_slice text);

/* Returns whether the text has the title of a managed list, but a checksum that does not match. */
bool managed_list_is_altered(struct varve_slice text);

/* VARVE_INVALID: the text is damaged. VARVE_NO_MEMORY. Caller frees with token_list_free. */
MUST_CHECK enum varve_status managed_list_decode(struct varve_slice text,
                                                 struct token_list **ret_list);

/* DATA_DIR-tokens, and the files in it. */
struct managed_file {
    const char *data_dir; /* borrowed */
    char dir[CONFIG_TEXT_BYTES + 16], path[CONFIG_TEXT_BYTES + 32];
    char spare[CONFIG_TEXT_BYTES + 32]; /* holds the space for the next list; it is never read */
};
struct managed_file managed_file_locate(const char *data_dir);

/* Makes the spare file as long as `text`, which is the present list. Fails like the calls of
 * os/env.h. Not at the same time as managed_file_write. */
MUST_CHECK enum varve_status managed_file_reserve(const struct managed_file *file,
                                                  struct varve_slice text);

/* The next three set `ret_error`, and fail like the calls of os/env.h. */

/* VARVE_INVALID: everybody may write to the file or its folder, or one of them belongs to a user
 * who has no power over the server otherwise. VARVE_NOT_FOUND: there is no file. */
MUST_CHECK enum varve_status managed_file_check(const struct managed_file *file,
                                                struct varve_error *ret_error);

/* Reads the text into an empty buf, which stays empty only if there is no file. */
MUST_CHECK enum varve_status managed_file_read(const struct managed_file *file, struct buf *text,
                                               struct varve_error *ret_error);
/* Replaces the file atomically and durably, and creates its folder if needed. An empty text removes
 * the file. The folder is not created beside a store that is a mount point. A text that is no
 * longer than the present one needs no free space. */
MUST_CHECK enum varve_status managed_file_write(const struct managed_file *file,
                                                struct varve_slice text,
                                                struct varve_error *ret_error);

#endif
