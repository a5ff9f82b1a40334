/*
 * The tokens and the keys of the CAs are each the HMAC-SHA-256 of a label under the secret. GnuTLS
 * imports a private key only together with its public half, so Nettle, the library beneath GnuTLS,
 * computes that.
 *
 * The functions that return an int return a result code of GnuTLS, which is negative on failure.
 */
#include "secret/root_secret.h"

#include <arpa/inet.h>
#include <errno.h>
#include <stdio.h>
#include <sys/random.h>

#include <gnutls/abstract.h>
#include <gnutls/crypto.h>
#include <gnutls/x509.h>
#include <nettle/bignum.h>
#include <nettle/ecc-curve.h>
#include <nettle/ecc.h>
#include <nettle/hmac.h>
#include <nettle/version.h>

#include "base/slice.h"
#include "base/text/hex.h"
#include "os/secret_file.h"

#define FILE_BYTES_MAX 1024u
#define KEY_ID_BYTES 20u
#define SHORT_ID_BYTES 4u /* of the key's id, in a certificate's name */
#define SERIAL_BYTES 16u
#define NAME_BYTES 256u
#define YEAR_2000 946684800 /* so that a clock which is behind refuses no certificate */
#define NEVER ((time_t)(-1))

/* The text */

/* Decodes a line that has SECRET_PREFIX and then a key in hexadecimal. False: it is malformed. */
static bool parse_line(struct varve_slice line, uint8_t ret_key[SECRET_KEY_BYTES])
{
    return slice_begins(line, varve_slice_str(SECRET_PREFIX)) &&
           hex_decode(slice_skip(line, strlen(SECRET_PREFIX)), ret_key, SECRET_KEY_BYTES);
}

enum varve_status secret_generate(struct secret *ret_secret, struct varve_error *ret_error)
{
    ret_secret->count = 1;
    if (getrandom(ret_secret->keys[0], SECRET_KEY_BYTES, 0) != SECRET_KEY_BYTES)
        return error_set(ret_error, VARVE_IO, "cannot get random numbers: %s", strerror(errno));
    return VARVE_OK;
}

enum varve_status secret_parse(struct varve_slice text, struct secret *ret_secret,
                               struct varve_error *ret_error)
{
    struct secret secret = {0};
    struct varve_slice line = {0};
    bool is_valid = true;
    while (is_valid && slice_take_part(&text, '\n', &line)) {
        if (line.size > 0 && line.data[line.size - 1] == '\r')
            line.size--;
        line = slice_trim(line);
        if (line.size == 0)
            continue;
        is_valid = secret.count < SECRET_LINES_MAX && parse_line(line, secret.keys[secret.count]);
        secret.count++;
    }

    if (!is_valid || secret.count == 0)
        return error_set(
            ret_error, VARVE_INVALID,
            "this is not a cluster secret: expected one or two lines, each " SECRET_PREFIX
            " followed by 64 hexadecimal digits");

    /* The same line twice is one key. */
    if (secret.count == 2 && memcmp(secret.keys[0], secret.keys[1], SECRET_KEY_BYTES) == 0)
        secret.count = 1;
    *ret_secret = secret;
    return VARVE_OK;
}

enum varve_status secret_load(const char *path, struct secret *ret_secret,
                              struct varve_error *ret_error)
{
    struct buf text = {0};
    struct varve_error error = {0};
    enum varve_status status =
        secret_file_read(path, SECRET_FILE_PRIVATE, FILE_BYTES_MAX, &text, ret_error);
    if (status == VARVE_OK && secret_parse(buf_slice(&text), ret_secret, &error) != VARVE_OK)
        status = error_set_path(ret_error, error.status, path, "%s", error.text);
    buf_deinit(&text);
    return status;
}

enum varve_status secret_append_text(const struct secret *secret, struct buf *out)
{
    for (size_t i = 0; i < secret->count; i++) {
        char digits[SECRET_TEXT_BYTES];
        hex_encode(secret->keys[i], SECRET_KEY_BYTES, digits);
        RETURN_UNLESS_OK(buf_append_format(out, SECRET_PREFIX "%s\n", digits));
    }
    return VARVE_OK;
}

/* Tokens and keys */

/* Computes the HMAC-SHA-256 of `purpose` and `name` under `key`. It uses Nettle's HMAC, which
 * cannot fail, whereas that of GnuTLS allocates. */
static void derive(const uint8_t key[SECRET_KEY_BYTES], const char *purpose, const char *name,
                   uint8_t ret_bytes[SECRET_KEY_BYTES])
{
    struct hmac_sha256_ctx hmac;
    hmac_sha256_set_key(&hmac, SECRET_KEY_BYTES, key);
    hmac_sha256_update(&hmac, strlen(purpose), (const uint8_t *)purpose);
    hmac_sha256_update(&hmac, strlen(name), (const uint8_t *)name);
#if NETTLE_VERSION_MAJOR >= 4
    hmac_sha256_digest(&hmac, ret_bytes);
#else
    hmac_sha256_digest(&hmac, SECRET_KEY_BYTES, ret_bytes);
#endif
}

void secret_token(const struct secret *secret, size_t line, enum secret_token which,
                  char ret_token[SECRET_TEXT_BYTES])
{
    uint8_t bytes[SECRET_KEY_BYTES];
    derive(secret->keys[line], "token/", which == SECRET_TOKEN_ADMIN ? "admin" : "peer", bytes);
    hex_encode(bytes, sizeof bytes, ret_token);
}

/* Computes the public key, a point on the curve P-256, for a private key. Returns false if the
 * private key is not valid; for those of make_ca that means 0. */
static bool compute_public_key(const uint8_t private_key[SECRET_KEY_BYTES],
                               uint8_t ret_x[SECRET_KEY_BYTES], uint8_t ret_y[SECRET_KEY_BYTES])
{
    struct ecc_scalar scalar;
    struct ecc_point point;
    mpz_t number, x, y;
    ecc_scalar_init(&scalar, nettle_get_secp_256r1());
    ecc_point_init(&point, nettle_get_secp_256r1());
    mpz_inits(number, x, y, NULL);

    nettle_mpz_set_str_256_u(number, SECRET_KEY_BYTES, private_key);
    const bool is_valid = ecc_scalar_set(&scalar, number) != 0;
    if (is_valid) {
        ecc_point_mul_g(&point, &scalar);
        ecc_point_get(&point, x, y);
        nettle_mpz_get_str_256(SECRET_KEY_BYTES, ret_x, x);
        nettle_mpz_get_str_256(SECRET_KEY_BYTES, ret_y, y);
    }

    mpz_clears(number, x, y, NULL);
    ecc_point_clear(&point);
    ecc_scalar_clear(&scalar);
    return is_valid;
}

/* Certificates */

/* A private key with its certificate. */
struct pair {
    gnutls_x509_privkey_t key;
    gnutls_x509_crt_t certificate;
    uint8_t key_id[KEY_ID_BYTES];
};

static void pair_deinit(struct pair *pair)
{
    gnutls_x509_crt_deinit(pair->certificate);
    gnutls_x509_privkey_deinit(pair->key);
}

/* Creates the certificate for pair->key, with the fields that CAs and nodes both have, but does not
 * sign it. Serial number and name follow from the key, so that the CAs of two secrets can be told
 * apart. Returns a result code of GnuTLS. */
static int begin_certificate(struct pair *pair, bool is_ca)
{
    size_t id_size = KEY_ID_BYTES;
    int code = gnutls_x509_crt_init(&pair->certificate);
    gnutls_x509_crt_t certificate = pair->certificate;
    if (code >= 0)
        code = gnutls_x509_crt_set_version(certificate, 3);
    if (code >= 0)
        code = gnutls_x509_crt_set_key(certificate, pair->key);
    if (code >= 0)
        code = gnutls_x509_crt_get_key_id(certificate, 0, pair->key_id, &id_size);
    if (code < 0)
        return code;

    char name[NAME_BYTES], short_id[2 * SHORT_ID_BYTES + 1];
    uint8_t serial[SERIAL_BYTES] = {1}; /* it must be positive */
    memcpy(serial + 1, pair->key_id, SERIAL_BYTES - 1);
    hex_encode(pair->key_id, SHORT_ID_BYTES, short_id);
    snprintf(name, sizeof name, "CN=varve %s %s", is_ca ? "CA" : "node", short_id);

    code = gnutls_x509_crt_set_serial(certificate, serial, sizeof serial);
    if (code >= 0)
        code = gnutls_x509_crt_set_dn(certificate, name, NULL);
    if (code >= 0)
        code = gnutls_x509_crt_set_subject_key_id(certificate, pair->key_id, KEY_ID_BYTES);
    if (code >= 0)
        code = gnutls_x509_crt_set_activation_time(certificate, YEAR_2000);
    if (code >= 0)
        code = gnutls_x509_crt_set_expiration_time(certificate, NEVER);
    if (code >= 0)
        code = gnutls_x509_crt_set_basic_constraints(certificate, is_ca, /* no path limit */ -1);
    if (code >= 0)
        code = gnutls_x509_crt_set_key_usage(certificate, is_ca ? GNUTLS_KEY_KEY_CERT_SIGN
                                                                : GNUTLS_KEY_DIGITAL_SIGNATURE);
    return code;
}

/* Signs the pair's certificate with the CA's key. The signature is deterministic (RFC 6979), so a
 * CA's certificate is the same on all machines. */
static int sign(struct pair *pair, const struct pair *ca)
{
    gnutls_privkey_t signer = NULL;
    int code = gnutls_privkey_init(&signer);
    if (code >= 0)
        code = gnutls_privkey_import_x509(signer, ca->key, 0);
    if (code >= 0)
        code = gnutls_x509_crt_privkey_sign(pair->certificate, ca->certificate, signer,
                                            GNUTLS_DIG_SHA256, GNUTLS_PRIVKEY_FLAG_REPRODUCIBLE);
    gnutls_privkey_deinit(signer);
    return code;
}

/* Derives a CA's private key from `key`, and makes its self-signed certificate. It is the CA for
 * the etcd of `cluster`, or with NULL the one for HTTP. Returns a result code of GnuTLS. */
static int make_ca(const uint8_t key[SECRET_KEY_BYTES], const char *cluster, struct pair *ret_ca)
{
    uint8_t private_key[SECRET_KEY_BYTES], x[SECRET_KEY_BYTES], y[SECRET_KEY_BYTES];
    if (cluster != NULL)
        derive(key, "ca/etcd/", cluster, private_key);
    else
        derive(key, "ca/http", "", private_key);
    private_key[0] &= 0x7f; /* it must be less than the order of the curve */
    if (!compute_public_key(private_key, x, y))
        return GNUTLS_E_ILLEGAL_PARAMETER;

    int code = gnutls_x509_privkey_init(&ret_ca->key);
    if (code >= 0)
        code = gnutls_x509_privkey_import_ecc_raw(
            ret_ca->key, GNUTLS_ECC_CURVE_SECP256R1, &(gnutls_datum_t){x, sizeof x},
            &(gnutls_datum_t){y, sizeof y}, &(gnutls_datum_t){private_key, sizeof private_key});
    if (code >= 0)
        code = begin_certificate(ret_ca, /* is_ca */ true);
    if (code >= 0)
        code = sign(ret_ca, ret_ca);
    return code;
}

/* Makes the certificate valid for an IP address or a host name. Returns a result code of GnuTLS. */
static int add_subject_alt_name(gnutls_x509_crt_t certificate, struct varve_slice name)
{
    char text[NAME_BYTES];
    uint8_t address[sizeof(struct in6_addr)];
    if (name.size > 2 && name.data[0] == '[') /* an IPv6 address in brackets */
        name = varve_slice_of(name.data + 1, name.size - 2);
    snprintf(text, sizeof text, "%.*s", (int)name.size, (const char *)name.data);

    unsigned address_size = 0;
    if (inet_pton(AF_INET, text, address) == 1)
        address_size = sizeof(struct in_addr);
    else if (inet_pton(AF_INET6, text, address) == 1)
        address_size = sizeof(struct in6_addr);

    if (address_size > 0)
        return gnutls_x509_crt_set_subject_alt_name(certificate, GNUTLS_SAN_IPADDRESS, address,
                                                    address_size, GNUTLS_FSAN_APPEND);
    return gnutls_x509_crt_set_subject_alt_name(certificate, GNUTLS_SAN_DNSNAME, text,
                                                (unsigned)strlen(text), GNUTLS_FSAN_APPEND);
}

/* Generates a private key, and a certificate for it that `ca` signs. That is valid for a TLS server
 * and a TLS client with the comma-separated `names`. Returns a result code of GnuTLS. */
static int make_node_pair(const struct pair *ca, const char *names, struct pair *ret_node)
{
    int code = gnutls_x509_privkey_init(&ret_node->key);
    if (code >= 0)
        code = gnutls_x509_privkey_generate(ret_node->key, GNUTLS_PK_ECDSA,
                                            GNUTLS_CURVE_TO_BITS(GNUTLS_ECC_CURVE_SECP256R1), 0);
    if (code >= 0)
        code = begin_certificate(ret_node, /* is_ca */ false);

    gnutls_x509_crt_t certificate = ret_node->certificate;
    struct varve_slice rest = varve_slice_str(names), name = {0};
    while (code >= 0 && slice_take_part(&rest, ',', &name)) {
        if (slice_trim(name).size > 0)
            code = add_subject_alt_name(certificate, slice_trim(name));
    }

    /* Strict clients, such as Python from 3.13 on, demand the id of the CA's key. */
    if (code >= 0)
        code = gnutls_x509_crt_set_authority_key_id(certificate, ca->key_id, KEY_ID_BYTES);
    if (code >= 0)
        code = gnutls_x509_crt_set_key_purpose_oid(certificate, GNUTLS_KP_TLS_WWW_SERVER, 0);
    if (code >= 0)
        code = gnutls_x509_crt_set_key_purpose_oid(certificate, GNUTLS_KP_TLS_WWW_CLIENT, 0);
    if (code >= 0)
        code = sign(ret_node, ca);
    return code;
}

/* Appends the PEM text of the certificate, or of the key. */
static int append_pem(const struct pair *pair, bool is_key, struct buf *out)
{
    gnutls_datum_t text = {0};
    int code = 0;
    if (is_key)
        code = gnutls_x509_privkey_export2_pkcs8(pair->key, GNUTLS_X509_FMT_PEM, NULL,
                                                 GNUTLS_PKCS_PLAIN, &text);
    else
        code = gnutls_x509_crt_export2(pair->certificate, GNUTLS_X509_FMT_PEM, &text);
    if (code >= 0 && buf_append(out, text.data, text.size) != VARVE_OK)
        code = GNUTLS_E_MEMORY_ERROR;
    gnutls_free(text.data);
    return code;
}

static enum varve_status status_of_code(int code, struct varve_error *ret_error)
{
    if (code >= 0)
        return VARVE_OK;
    return error_set(ret_error, code == GNUTLS_E_MEMORY_ERROR ? VARVE_NO_MEMORY : VARVE_INVALID,
                     "cannot create a certificate: %s", gnutls_strerror(code));
}

enum varve_status secret_append_cas(const struct secret *secret, const char *cluster,
                                    struct buf *out, struct varve_error *ret_error)
{
    int code = 0;
    for (size_t i = 0; code >= 0 && i < secret->count; i++) {
        struct pair ca = {0};
        code = make_ca(secret->keys[i], cluster, &ca);
        if (code >= 0)
            code = append_pem(&ca, /* is_key */ false, out);
        pair_deinit(&ca);
    }
    return status_of_code(code, ret_error);
}

enum varve_status secret_issue(const struct secret *secret, const char *cluster, const char *names,
                               struct buf *certificate, struct buf *key,
                               struct varve_error *ret_error)
{
    struct pair ca = {0}, node = {0};
    int code = make_ca(secret->keys[0], cluster, &ca);
    if (code >= 0)
        code = make_node_pair(&ca, names, &node);
    if (code >= 0)
        code = append_pem(&node, /* is_key */ false, certificate);
    if (code >= 0)
        code = append_pem(&node, /* is_key */ true, key);
    pair_deinit(&node);
    pair_deinit(&ca);
    return status_of_code(code, ret_error);
}
