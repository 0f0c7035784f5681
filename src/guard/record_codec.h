/* The text format of a record in the dir and etcd stores.
 *
 *   pawl guard 2
 *   resource account%3Aus-east%3A9021
 *   lock acct
 *   token 1796043852633178
 *   rule ge
 *   used 1                                   0 if this token has only sealed
 *   written 1                                0 if the record has no data
 *   at 1796043852640001                      microseconds since 1970
 *   by worker%202
 *   service redis                            the lock's URL scheme; optional
 *   length 4
 *
 *   2500                                     exactly `length` bytes of data
 *
 * In strings, bytes other than [A-Za-z0-9._-] are written as %XX. */
#ifndef PAWL_GUARD_RECORD_CODEC_H
#define PAWL_GUARD_RECORD_CODEC_H
#include "guard/store.h"
#include <sys/types.h>

/* An upper bound: every byte of the four strings is escaped, and the rest needs under 256 bytes. */
#define RECORD_HEADER_SIZE (3 * (2 * GUARD_NAME_MAX + GUARD_WRITER_MAX + GUARD_SERVICE_MAX) + 256)

struct record_header {
    struct guard_mark mark;
    char resource[GUARD_NAME_MAX + 1];
    size_t length;
};

/* Reads the header from a file. Returns NULL on success, or a description of the problem. */
const char *record_header_read(int fd, struct record_header *ret, off_t *ret_data_offset);

/* Like record_header_read, for `size` bytes in memory. Modifies `text`. */
const char *record_header_parse(char *text, size_t size, struct record_header *ret,
                                size_t *ret_data_offset);

/* Formats the header of a record with `length` bytes of data, and returns the header's length. */
size_t record_header_format(const char *resource, const struct guard_mark *mark, size_t length,
                            char ret[RECORD_HEADER_SIZE]);

/* These functions retry partial transfers. On failure they return false and set errno. */
bool write_all(int fd, const void *data, size_t length);
bool read_all(int fd, void *ret, size_t length);
bool copy_to_eof(int from_fd, int to_fd);
#endif
