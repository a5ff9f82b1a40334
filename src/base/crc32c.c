/*
 * Two implementations of CRC-32C. The portable one is slicing-by-8: it looks up eight bytes at a
 * time in eight tables. The hardware one uses the processor's crc32c instruction. Each instruction
 * waits three cycles for the result of the previous one, so long inputs are split into three lanes
 * that are computed in parallel. The crc of a lane is then combined with the next one: the crc is
 * advanced over as many zero bytes as the next lane has bytes. This is linear in the 32 bits of the
 * crc, so for a fixed lane length four tables of 256 entries are enough.
 *
 * The tables and the choice of implementation are made before main, so nothing needs a lock.
 * Internally a crc stays inverted (the "raw" form), as the instruction expects it.
 */
#include "base/crc32c.h"

#include <string.h>

#if defined(__x86_64__)
#include <nmmintrin.h>
#define CRC_HARDWARE 1
#define CRC_TARGET __attribute__((target("sse4.2")))
#elif defined(__aarch64__)
#include <sys/auxv.h>
#define CRC_HARDWARE 1
#define CRC_TARGET
#define AARCH64_HWCAP_CRC32 (1ul << 7)
#else
#define CRC_HARDWARE 0
#endif

#define POLYNOMIAL_REVERSED 0x82f63b78u
#define SLICES 8

static uint32_t slice_table[SLICES][256];

/* Fills the lookup tables of the portable implementation. slice_table[n][byte] is the crc of that
 * byte followed by n zero bytes. */
static void slice_table_fill(void)
{
    for (uint32_t byte = 0; byte < 256; byte++) {
        uint32_t crc = byte;
        for (int bit = 0; bit < 8; bit++)
            crc = (crc >> 1) ^ ((crc & 1) != 0 ? POLYNOMIAL_REVERSED : 0);
        slice_table[0][byte] = crc;
    }
    for (int slice = 1; slice < SLICES; slice++) {
        for (int byte = 0; byte < 256; byte++) {
            uint32_t crc = slice_table[slice - 1][byte];
            slice_table[slice][byte] = (crc >> 8) ^ slice_table[0][crc & 0xff];
        }
    }
}

static uint64_t load64(const uint8_t *at)
{
    uint64_t word;
    memcpy(&word, at, sizeof word);
    return word;
}

/* Extends a raw (inverted) crc by table lookups, eight bytes at a time. */
static uint32_t raw_software(uint32_t crc, const uint8_t *at, size_t size)
{
    for (; size >= SLICES; at += SLICES, size -= SLICES) {
        uint64_t word = load64(at) ^ crc;
        crc = 0;
        for (int i = 0; i < SLICES; i++)
            crc ^= slice_table[SLICES - 1 - i][(word >> (8 * i)) & 0xff];
    }
    for (; size > 0; at++, size--)
        crc = (crc >> 8) ^ slice_table[0][(crc ^ *at) & 0xff];
    return crc;
}

static uint32_t (*raw_extend)(uint32_t crc, const uint8_t *at, size_t size) = raw_software;

#if CRC_HARDWARE

/* step8 and step1 extend the crc by eight bytes and by one byte, in one instruction each. ARM uses
 * inline assembly because compilers differ in the intrinsics that they offer. */
CRC_TARGET static inline uint32_t step8(uint32_t crc, uint64_t word)
{
#if defined(__x86_64__)
    return (uint32_t)_mm_crc32_u64(crc, word);
#else
    __asm__(".arch_extension crc\n\tcrc32cx %w0, %w0, %x1" : "+r"(crc) : "r"(word));
    return crc;
#endif
}

CRC_TARGET static inline uint32_t step1(uint32_t crc, uint8_t byte)
{
#if defined(__x86_64__)
    return _mm_crc32_u8(crc, byte);
#else
    __asm__(".arch_extension crc\n\tcrc32cb %w0, %w0, %w1" : "+r"(crc) : "r"((uint32_t)byte));
    return crc;
#endif
}

/* Three long lanes make just under 4 KiB, the usual block size; short lanes cover most of the rest.
 * Both lengths are multiples of 8. */
#define LANE_LONG 1360u
#define LANE_SHORT 168u

typedef uint32_t carry_table[4][256];
static carry_table carry_long, carry_short;

/* Fills a table with which `carry` advances a crc over `zeros` zero bytes. table[i][byte] is the
 * result for the crc that has `byte` as its byte i, and is 0 elsewhere. */
static void carry_table_fill(carry_table table, size_t zeros)
{
    static const uint8_t zero[LANE_LONG];
    for (int i = 0; i < 4; i++) {
        for (uint32_t byte = 0; byte < 256; byte++) {
            /* A crc is linear, so an entry for several bits is the XOR of two earlier entries. */
            const uint32_t upper_bits = byte & (byte - 1); /* all but the lowest set bit */
            if (upper_bits != 0)
                table[i][byte] = table[i][upper_bits] ^ table[i][byte ^ upper_bits];
            else
                table[i][byte] = raw_software(byte << (8 * i), zero, zeros);
        }
    }
}

/* Advances a raw crc over as many zero bytes as the table was filled for. */
static inline uint32_t carry(carry_table table, uint32_t crc)
{
    return table[0][crc & 0xff] ^ table[1][(crc >> 8) & 0xff] ^ table[2][(crc >> 16) & 0xff] ^
           table[3][crc >> 24];
}

/* Extends a raw crc over 3 * `lane` bytes. The three lanes are computed side by side, and then
 * combined. Inlined, so that `lane` is a constant. */
__attribute__((always_inline)) CRC_TARGET static inline uint32_t
raw_three_lanes(uint32_t crc, const uint8_t *at, size_t lane, carry_table table)
{
    uint32_t crc1 = 0;
    uint32_t crc2 = 0;
    for (const uint8_t *end = at + lane; at < end; at += 8) {
        crc = step8(crc, load64(at));
        crc1 = step8(crc1, load64(at + lane));
        crc2 = step8(crc2, load64(at + 2 * lane));
    }
    return carry(table, carry(table, crc) ^ crc1) ^ crc2;
}

CRC_TARGET static uint32_t raw_hardware(uint32_t crc, const uint8_t *at, size_t size)
{
    for (; size >= 3 * LANE_LONG; at += 3 * LANE_LONG, size -= 3 * LANE_LONG)
        crc = raw_three_lanes(crc, at, LANE_LONG, carry_long);
    for (; size >= 3 * LANE_SHORT; at += 3 * LANE_SHORT, size -= 3 * LANE_SHORT)
        crc = raw_three_lanes(crc, at, LANE_SHORT, carry_short);
    for (; size >= 8; at += 8, size -= 8)
        crc = step8(crc, load64(at));
    for (; size > 0; at++, size--)
        crc = step1(crc, *at);
    return crc;
}

static bool machine_has_crc32c(void)
{
#if defined(__x86_64__)
    __builtin_cpu_init();
    return __builtin_cpu_supports("sse4.2");
#else
    return (getauxval(AT_HWCAP) & AARCH64_HWCAP_CRC32) != 0;
#endif
}
#endif

__attribute__((constructor)) static void crc32c_choose(void)
{
    slice_table_fill();
#if CRC_HARDWARE
    if (!machine_has_crc32c())
        return;
    carry_table_fill(carry_long, LANE_LONG);
    carry_table_fill(carry_short, LANE_SHORT);
    raw_extend = raw_hardware;
#endif
}

uint32_t crc32c_extend(uint32_t crc, const void *data, size_t size)
{
    return ~raw_extend(~crc, data, size);
}

uint32_t crc32c_extend_software(uint32_t crc, const void *data, size_t size)
{
    return ~raw_software(~crc, data, size);
}

void crc32c_use_software(void)
{
    raw_extend = raw_software;
}

uint32_t crc32c_trace_back(uint32_t difference, size_t size)
{
    /* Run the crc's shift register backwards. The top bit shows whether the forward step has
     * shifted out a 1 and applied the polynomial. */
    for (size_t bit = 0; bit < 8 * size; bit++) {
        if (difference >> 31 != 0)
            difference = (difference ^ POLYNOMIAL_REVERSED) << 1 | 1;
        else
            difference <<= 1;
    }
    return difference;
}
