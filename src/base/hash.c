/* XXH3 is compiled in from libxxhash's header, so that hashing a short key needs no library
 * call. */
#include "base/hash.h"

#include <sys/auxv.h>

#define XXH_INLINE_ALL
#include <xxhash.h>

#include "base/macros.h"

uint64_t hash_bytes(const void *data, size_t size)
{
    return XXH3_64bits(data, size);
}

/* A whole secret, because some inputs collide under every seed of XXH3's public one. */
static uint64_t secret[XXH3_SECRET_DEFAULT_SIZE / sizeof(uint64_t)];

/* The kernel gives each program 16 random bytes, so this needs no system call and cannot fail. */
__attribute__((constructor)) static void choose_secret(void)
{
    const void *random = (const void *)(uintptr_t)getauxval(AT_RANDOM);
    const uint64_t seed = random != NULL ? hash_bytes(random, 16) : (uintptr_t)&random;
    for (size_t i = 0; i < ARRAY_COUNT(secret); i++)
        secret[i] = XXH3_64bits_withSeed(&i, sizeof i, seed);
}

uint64_t hash_for_table(struct varve_slice key)
{
    return XXH3_64bits_withSecret(key.data, key.size, secret, sizeof secret);
}
