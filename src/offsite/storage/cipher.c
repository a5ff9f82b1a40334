/*
 * An object is its ciphertext, a random salt and the tag of AES-256-GCM. The salt gives each object
 * a key that encrypts nothing else, so the nonce can be constant.
 */
#include "offsite/storage/cipher.h"

#include <assert.h>
#include <ctype.h>
#include <gnutls/crypto.h>

#include "base/slice.h"
#include "base/text/hex.h"
#include "os/env.h"
#include "os/secret_file.h"

#define TAG_BYTES 16u
#define SALT_BYTES (CIPHER_OVERHEAD_BYTES - TAG_BYTES)
#define NONCE_BYTES 12u
#define KEY_FILE_BYTES_MAX 4096u

static bool hmac(const uint8_t key[CIPHER_KEY_BYTES], struct varve_slice bytes,
                 uint8_t ret_mac[CIPHER_KEY_BYTES])
{
    return gnutls_hmac_fast(GNUTLS_MAC_SHA256, key, CIPHER_KEY_BYTES, bytes.data, bytes.size,
                            ret_mac) == 0;
}

static enum varve_status hmac_fail(struct varve_error *ret_error)
{
    return error_set(ret_error, VARVE_UNSUPPORTED, "this system does not allow HMAC-SHA-256");
}

enum varve_status cipher_key_generate(char ret_text[CIPHER_KEY_TEXT_BYTES])
{
    uint8_t key[CIPHER_KEY_BYTES] = {0};
    const enum varve_status status = env_random(env_posix(), key, sizeof key);
    memcpy(ret_text, CIPHER_KEY_PREFIX, sizeof CIPHER_KEY_PREFIX);
    hex_encode(key, sizeof key, ret_text + strlen(CIPHER_KEY_PREFIX));
    return status;
}

static bool key_parse(struct varve_slice text, uint8_t ret_key[CIPHER_KEY_BYTES])
{
    while (text.size > 0 && isspace(text.data[text.size - 1]))
        text.size--;
    return slice_begins(text, varve_slice_str(CIPHER_KEY_PREFIX)) &&
           hex_decode(slice_skip(text, strlen(CIPHER_KEY_PREFIX)), ret_key, CIPHER_KEY_BYTES);
}

enum varve_status cipher_load(const char *path, struct cipher *ret_cipher,
                              struct varve_error *ret_error)
{
    /* The user may have given the key instead of a file name. Any other message would repeat the
     * path, and so put the key into a log. */
    const char *pasted = strstr(path, CIPHER_KEY_PREFIX);
    if (pasted != NULL && strlen(pasted) >= CIPHER_KEY_TEXT_BYTES - 1)
        return error_set(ret_error, VARVE_INVALID,
                         "--key-file takes the name of a file, not the key itself");

    uint8_t key[CIPHER_KEY_BYTES], id[CIPHER_KEY_BYTES];
    struct buf text = {0};
    struct varve_error cause = {.text = "is not a key in the format that varve backup key prints"};
    const enum varve_status status =
        secret_file_read(path, SECRET_FILE_PRIVATE, KEY_FILE_BYTES_MAX, &text, &cause);
    const bool is_valid = status == VARVE_OK && key_parse(buf_slice(&text), key);
    buf_deinit(&text);
    if (!is_valid) /* a failure to read has replaced the text of `cause` */
        return error_set_path(ret_error, VARVE_INVALID, path, "%s", cause.text);

    /* Derive a separate value for each purpose. */
    if (!hmac(key, varve_slice_str("objects"), ret_cipher->objects_key) ||
        !hmac(key, varve_slice_str("names"), ret_cipher->names_key) ||
        !hmac(key, varve_slice_str("id"), id))
        return hmac_fail(ret_error);
    hex_encode(id, sizeof id, ret_cipher->id);
    return VARVE_OK;
}

/* Encrypts or decrypts `bytes` in place, with AES-256-GCM. The salt and the tag are in the buffer's
 * capacity after its size. The tag also covers the object's `name`. VARVE_CORRUPT: it does not
 * match. */
static enum varve_status gcm_run(const struct cipher *cipher, const char *name, struct buf *bytes,
                                 bool encrypt)
{
    assert(bytes->capacity - bytes->size >= CIPHER_OVERHEAD_BYTES);

    /* The salt gives each object a key of its own, so the nonce can be all zeros. */
    static const uint8_t nonce[NONCE_BYTES];
    uint8_t key[CIPHER_KEY_BYTES], *salt = bytes->data + bytes->size, *tag = salt + SALT_BYTES;
    gnutls_aead_cipher_hd_t gcm = NULL;
    if (!hmac(cipher->objects_key, varve_slice_of(salt, SALT_BYTES), key) ||
        gnutls_aead_cipher_init(&gcm, GNUTLS_CIPHER_AES_256_GCM,
                                &(gnutls_datum_t){key, sizeof key}) != 0)
        return status_raise(VARVE_UNSUPPORTED);

    const giovec_t associated = {(void *)(uintptr_t)name, strlen(name)};
    const giovec_t content = {bytes->data, bytes->size};
    int result = 0;
    if (encrypt)
        result = gnutls_aead_cipher_encryptv2(gcm, nonce, sizeof nonce, &associated, 1, &content, 1,
                                              tag, &(size_t){TAG_BYTES});
    else
        result = gnutls_aead_cipher_decryptv2(gcm, nonce, sizeof nonce, &associated, 1, &content, 1,
                                              tag, TAG_BYTES);
    gnutls_aead_cipher_deinit(gcm);
    if (result == 0)
        return VARVE_OK;
    return status_raise(result == GNUTLS_E_DECRYPTION_FAILED ? VARVE_CORRUPT : VARVE_UNSUPPORTED);
}

enum varve_status cipher_encrypt(const struct cipher *cipher, const char *name, struct buf *bytes)
{
    RETURN_UNLESS_OK(buf_reserve(bytes, CIPHER_OVERHEAD_BYTES));
    RETURN_UNLESS_OK(env_random(env_posix(), bytes->data + bytes->size, SALT_BYTES));
    RETURN_UNLESS_OK(gcm_run(cipher, name, bytes, /* encrypt */ true));
    bytes->size += CIPHER_OVERHEAD_BYTES;
    return VARVE_OK;
}

enum varve_status cipher_decrypt(const struct cipher *cipher, const char *name, struct buf *bytes)
{
    enum varve_status status = VARVE_CORRUPT;
    if (bytes->size >= CIPHER_OVERHEAD_BYTES) {
        bytes->size -= CIPHER_OVERHEAD_BYTES;
        status = gcm_run(cipher, name, bytes, /* encrypt */ false);
    }
    if (status != VARVE_OK)
        buf_clear(bytes);
    return status;
}

enum varve_status cipher_digest(const struct cipher *cipher, struct varve_slice bytes,
                                char ret_digits[DIGEST_DIGITS + 1], struct varve_error *ret_error)
{
    uint8_t digest[CIPHER_KEY_BYTES];
    if (!hmac(cipher->names_key, bytes, digest))
        return hmac_fail(ret_error);
    hex_encode(digest, sizeof digest, ret_digits);
    return VARVE_OK;
}
