/*
 * base/crc32c.h: CRC-32C (Castagnoli), the checksum of every byte that varve stores. It uses SSE4.2
 * or ARMv8 instructions where the processor has them (detected once at run time), else
 * slicing-by-8.
 *
 * The library ISA-L would save 180 lines at about the same speed. But Debian 12 has no static build
 * of it, so libvarve could no longer be linked statically or with musl. The sanitizers would not
 * see its reads either.
 */
#ifndef BASE_CRC32C_H
#define BASE_CRC32C_H

#include <stddef.h>
#include <stdint.h>

/* Continues `crc` (0 to begin) over `data`. Thread safe. */
uint32_t crc32c_extend(uint32_t crc, const void *data, size_t size);

/* Takes `difference`, the XOR of the CRCs of two messages of `size` bytes. The messages must differ
 * only in their first four bytes. Returns the XOR of those bytes, as a little-endian number. */
uint32_t crc32c_trace_back(uint32_t difference, size_t size);

/* Like crc32c_extend, but always uses the portable implementation. For tests and benchmarks. */
uint32_t crc32c_extend_software(uint32_t crc, const void *data, size_t size);

/* Makes crc32c_extend use the portable implementation. Call it before starting threads. */
void crc32c_use_software(void);

/* A crc that is stored next to its data is masked first: the crc of bytes that contain their own
 * crc would detect errors poorly. LevelDB's log format does the same. */
static inline uint32_t crc32c_mask(uint32_t crc)
{
    return ((crc >> 15) | (crc << 17)) + 0xa282ead8u;
}
static inline uint32_t crc32c_unmask(uint32_t masked)
{
    uint32_t rotated = masked - 0xa282ead8u;
    return (rotated >> 17) | (rotated << 15);
}

#endif
