/* Keys are compared in their escaped form, so only the values of matching lines are decoded. */
#include "programs/common/line_log.h"

#include <errno.h>
#include <fcntl.h>
#include <string.h>
#include <sys/file.h>
#include <unistd.h>

#define PIECE_BYTES ((size_t)64 << 10)

/* Returns the end of the last complete line at or before `end`. */
static off_t find_line_end(int fd, off_t end)
{
    char piece[4096];
    while (end > 0) {
        size_t size = end < (off_t)sizeof piece ? (size_t)end : sizeof piece;
        ssize_t got = pread(fd, piece, size, end - (off_t)size);
        if (got != (ssize_t)size)
            return -1;
        const char *feed = memrchr(piece, '\n', size);
        if (feed != NULL)
            return end - (off_t)size + (feed - piece) + 1;
        end -= (off_t)size;
    }
    return 0;
}

enum varve_status line_log_open(const char *path, bool create, int *ret_fd)
{
    int fd = open(path, O_RDWR | O_APPEND | O_CLOEXEC | (create ? O_CREAT : 0), 0666);
    if (fd < 0)
        return errno == ENOENT ? VARVE_NOT_FOUND : status_of_errno(errno);
    off_t size = flock(fd, LOCK_EX) == 0 ? lseek(fd, 0, SEEK_END) : -1;
    off_t whole = size >= 0 ? find_line_end(fd, size) : -1;
    if (whole < 0 || (whole < size && ftruncate(fd, whole) != 0)) {
        enum varve_status status = status_of_errno(errno);
        close(fd);
        return status;
    }
    *ret_fd = fd;
    return VARVE_OK;
}

static enum varve_status append_escaped(struct buf *line, struct varve_slice bytes, bool is_key)
{
    enum varve_status status = buf_reserve(line, 2 * bytes.size + 1);
    for (size_t i = 0; status == VARVE_OK && i < bytes.size; i++) {
        uint8_t byte = bytes.data[i];
        char escape = byte == '\n' ? 'n' : byte == '\\' ? '\\' : is_key && byte == ',' ? 'c' : 0;
        if (escape != 0)
            line->data[line->size++] = '\\';
        line->data[line->size++] = escape != 0 ? (uint8_t)escape : byte;
    }
    return status;
}

static enum varve_status assign_decoded(struct buf *value, struct varve_slice text)
{
    buf_clear(value);
    enum varve_status status = buf_reserve(value, text.size + 1);
    for (size_t i = 0; status == VARVE_OK && i < text.size; i++) {
        bool is_escape = text.data[i] == '\\' && i + 1 < text.size;
        i += is_escape;
        value->data[value->size++] = !is_escape            ? text.data[i]
                                     : text.data[i] == 'n' ? '\n'
                                     : text.data[i] == 'c' ? ','
                                                           : text.data[i];
    }
    return status;
}

enum varve_status line_log_set(int fd, struct varve_slice key, const struct varve_slice *value,
                               bool sync)
{
    struct buf line = {0};
    enum varve_status status = append_escaped(&line, key, true);
    if (status == VARVE_OK && value != NULL)
        status = buf_append_byte(&line, ',');
    if (status == VARVE_OK && value != NULL)
        status = append_escaped(&line, *value, false);
    if (status == VARVE_OK)
        status = buf_append_byte(&line, '\n');
    for (size_t done = 0; status == VARVE_OK && done < line.size;) {
        ssize_t size = write(fd, line.data + done, line.size - done);
        if (size < 0 && errno != EINTR)
            status = status_of_errno(errno);
        done += size > 0 ? (size_t)size : 0;
    }
    if (status == VARVE_OK && sync && fdatasync(fd) != 0)
        status = status_of_errno(errno);
    buf_deinit(&line);
    return status;
}

/* Updates `value` and `found` if the line belongs to this key. */
static enum varve_status take_line(struct varve_slice line, struct varve_slice key,
                                   struct buf *value, bool *found)
{
    bool is_key = line.size >= key.size && memcmp(line.data, key.data, key.size) == 0;
    if (is_key && line.size == key.size)
        *found = false;
    if (!is_key || line.size == key.size || line.data[key.size] != ',')
        return VARVE_OK;
    *found = true;
    return assign_decoded(value,
                          varve_slice_of(line.data + key.size + 1, line.size - key.size - 1));
}

enum varve_status line_log_get(int fd, struct varve_slice key, struct buf *ret_value)
{
    struct buf wanted = {0}, rest = {0};
    bool found = false;
    off_t at = 0;
    ssize_t size = 1;
    enum varve_status status = append_escaped(&wanted, key, true);
    while (status == VARVE_OK && size > 0) {
        status = buf_reserve(&rest, PIECE_BYTES);
        size = status == VARVE_OK ? pread(fd, rest.data + rest.size, PIECE_BYTES, at) : 0;
        if (size < 0)
            status = status_of_errno(errno);
        at += size > 0 ? size : 0;
        rest.size += size > 0 ? (size_t)size : 0;
        const uint8_t *line = rest.data, *end = rest.data + rest.size, *feed = NULL;
        while (status == VARVE_OK && line < end &&
               (feed = memchr(line, '\n', (size_t)(end - line))) != NULL) {
            status = take_line(varve_slice_of(line, (size_t)(feed - line)), buf_slice(&wanted),
                               ret_value, &found);
            line = feed + 1;
        }
        rest.size = (size_t)(end - line);
        memmove(rest.data, line, rest.size);
    }
    buf_deinit(&wanted);
    buf_deinit(&rest);
    if (status != VARVE_OK)
        return status;
    return found ? VARVE_OK : VARVE_NOT_FOUND;
}
