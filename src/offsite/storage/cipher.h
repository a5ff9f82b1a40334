/*
 * offsite/storage/cipher.h: the key of an encrypted bucket, and the encryption of its objects. "An
 * encrypted bucket" in format/FORMAT.md specifies it. Thread safe.
 *
 * Each function fails with VARVE_UNSUPPORTED if GnuTLS refuses an algorithm. No error repeats a
 * key.
 */
#ifndef OFFSITE_STORAGE_CIPHER_H
#define OFFSITE_STORAGE_CIPHER_H

#include "offsite/storage/object_format.h"

#define CIPHER_KEY_BYTES 32u
#define CIPHER_OVERHEAD_BYTES 48u /* by which encryption makes an object larger */
#define CIPHER_KEY_PREFIX "varve-backup-key-"
#define CIPHER_KEY_TEXT_BYTES (sizeof CIPHER_KEY_PREFIX + DIGEST_DIGITS)

/* What is derived from the user's key: one value for each purpose. */
struct cipher {
    uint8_t objects_key[CIPHER_KEY_BYTES], names_key[CIPHER_KEY_BYTES];
    char id[DIGEST_DIGITS + 1]; /* public; tells keys apart */
};

/* Writes a new key as the line of a key file, without a line feed. Fails like env_random. */
MUST_CHECK enum varve_status cipher_key_generate(char ret_text[CIPHER_KEY_TEXT_BYTES]);

/* Reads a key file, and derives the members of `ret_cipher` from the key. VARVE_INVALID: it cannot
 * be read, is not private, or has no key. */
MUST_CHECK enum varve_status cipher_load(const char *path, struct cipher *ret_cipher,
                                         struct varve_error *ret_error);

/* Encrypts the content of the object `name` in place. VARVE_NO_MEMORY. Fails like env_random. */
MUST_CHECK enum varve_status cipher_encrypt(const struct cipher *cipher, const char *name,
                                            struct buf *bytes);
/* Decrypts the content of the object `name` in place. After a failure `bytes` is empty.
 * VARVE_CORRUPT: it is truncated or altered, or belongs to another name or key. */
MUST_CHECK enum varve_status cipher_decrypt(const struct cipher *cipher, const char *name,
                                            struct buf *bytes);

/* Like object_digest, but keyed, so that the name of a file confirms no guess of its content. */
MUST_CHECK enum varve_status cipher_digest(const struct cipher *cipher, struct varve_slice bytes,
                                           char ret_digits[DIGEST_DIGITS + 1],
                                           struct varve_error *ret_error);

#endif
