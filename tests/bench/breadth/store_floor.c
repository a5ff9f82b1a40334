/*
 * store_floor.c: the gets and puts of store.h with bare libcurl.
 */
#include "store.h"

#include <curl/curl.h>
#include <err.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define BODY_BYTES_MAX (2u << 20)

static CURL *curl;
static const char *base_url;
static char body[BODY_BYTES_MAX];
static size_t body_bytes;

static void check(CURLcode code)
{
    if (code != CURLE_OK)
        errx(1, "%s", curl_easy_strerror(code));
}

static size_t receive(char *data, size_t size, size_t count, void *context)
{
    (void)context;
    if (size * count > sizeof body - body_bytes)
        return 0;
    memcpy(body + body_bytes, data, size * count);
    body_bytes += size * count;
    return size * count;
}

static void request(const char *method, const char *key)
{
    char *escaped = curl_easy_escape(curl, key, 0);
    if (escaped == NULL)
        errx(1, "cannot escape a key");
    char url[1024];
    snprintf(url, sizeof url, "%s/raw/%s", base_url, escaped);
    curl_free(escaped);

    body_bytes = 0;
    check(curl_easy_setopt(curl, CURLOPT_URL, url));
    check(curl_easy_setopt(curl, CURLOPT_CUSTOMREQUEST, method));
    check(curl_easy_perform(curl));
}

static size_t get(const char *key)
{
    check(curl_easy_setopt(curl, CURLOPT_HTTPGET, 1L));
    request("GET", key);
    return body_bytes;
}

static size_t put(const char *key, struct varve_slice value)
{
    check(curl_easy_setopt(curl, CURLOPT_POSTFIELDSIZE, (long)value.size));
    check(curl_easy_setopt(curl, CURLOPT_POSTFIELDS, value.data));
    request("PUT", key);
    return value.size;
}

struct store store_open(const char *url, const char *ca_file, const char *token)
{
    base_url = url;
    curl = curl_easy_init();
    if (curl == NULL)
        errx(1, "cannot initialize libcurl");

    check(curl_easy_setopt(curl, CURLOPT_WRITEFUNCTION, receive));
    check(curl_easy_setopt(curl, CURLOPT_FAILONERROR, 1L));
    check(curl_easy_setopt(curl, CURLOPT_NOSIGNAL, 1L));
    if (ca_file != NULL)
        check(curl_easy_setopt(curl, CURLOPT_CAINFO, ca_file));
    if (token != NULL) {
        check(curl_easy_setopt(curl, CURLOPT_HTTPAUTH, CURLAUTH_BEARER));
        check(curl_easy_setopt(curl, CURLOPT_XOAUTH2_BEARER, token));
    }
    return (struct store){.get = get, .put = put};
}
