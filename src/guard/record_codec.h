/* The text format of a record in the dir and etcd stores.
 *
 *   pawl guard 1
 *   resource account%3Aus-east%3A9021
 *   lock acct
 *   token 1796043852633178
 *   seq 0
 *   rule ge
 *   used 1                                   0 if this token has only sealed
 *   written 1                                0 if the record has no data
 *   at 1796043852640001                      microseconds since 1970
 *   by worker%202
 *   service redis                            the lock's URL scheme; optional
 *   reset 1796043852640001 7 9 ana restored  per reset: time, from, to, writer, reason
 *   length 4
 *
 *   2500                                     exactly `length` bytes of data
 *
 * In strings, bytes other than [A-Za-z0-9._-] are written as %XX. */
#ifndef PAWL_GUARD_RECORD_CODEC_H
#define PAWL_GUARD_RECORD_CODEC_H
#include "guard/store.h"
#include <sys/types.h>

#define RECORD_MAX_RESETS 500 /* older resets are dropped */

struct record_header {
    struct guard_mark mark;
    char resource[GUARD_NAME_MAX + 1];
    size_t length;
    pawl_guard_reset_entry *resets; /* their strings point into the parsed text */
    size_t n_resets;
};

/* Reads the header from a file. Returns NULL on success, or a description of the problem. *ret
 * points into *ret_text, which the caller frees. */
const char *record_header_read(int fd, char **ret_text, struct record_header *ret,
                               off_t *ret_data_offset);
void record_header_free(struct record_header *header);

/* Like record_header_read, for `size` bytes in memory. Modifies `text`. */
const char *record_header_parse(char *text, size_t size, struct record_header *ret,
                                size_t *ret_data_offset);

/* Formats a header with the resets of `old`, followed by `reset` unless it is NULL. The caller
 * frees the result. Returns NULL if out of memory. */
char *record_header_format(const char *resource, const struct guard_mark *mark,
                           const struct record_header *old, const pawl_guard_reset_entry *reset,
                           size_t length, size_t *ret_size);

/* These functions retry partial transfers. On failure they return false and set errno. */
bool write_all(int fd, const void *data, size_t length);
bool read_all(int fd, void *ret, size_t length);
bool copy_to_eof(int from_fd, int to_fd);
#endif
