/* Holder info identifies a holder or waiter for `pawl who`. It is a URL query string of up to 255
 * bytes, such as "host=web1&pid=4711&user=ana&command=backup&label=nightly%20run". Command
 * arguments are omitted, because they can contain secrets. */
#ifndef PAWL_BASE_HOLDER_INFO_H
#define PAWL_BASE_HOLDER_INFO_H
#include "os/process.h"
#include "pawl.h"
#include <stdbool.h>
#include <string.h>

#define HOLDER_INFO_SIZE 256

/* Returns PAWL_EINVALID unless holder info can contain the whole label. Accepts NULL. */
int holder_info_check_label(const char *label, pawl_error *error);

/* Describes this process. `label` must pass holder_info_check_label, and a `pid` of 0 selects
 * process_id(). A long label can displace the command, the user and the host. */
void holder_info_encode(const char *label, int64_t pid, char ret[HOLDER_INFO_SIZE]);

/* Starts the holder info of the grant with which pawl_break keeps a lock unavailable. */
#define HOLDER_INFO_BROKEN "broken=1&"

/* Starts the holder info of a lock that is reserved for a ticket. */
#define HOLDER_INFO_DETACHED "detached=1&"

/* Like holder_info_encode, after one of these marks. */
void holder_info_encode_marked(const char *mark, const char *label, int64_t pid,
                               char ret[HOLDER_INFO_SIZE]);

static inline bool holder_info_has_mark(const char *text, const char *mark) {
    return strncmp(text, mark, strlen(mark)) == 0;
}

struct holder_info {
    struct url_param *params;
    size_t n;
};

/* Sets the strings, the pid and `detached` from `text`. Missing fields and malformed text leave
 * *entry unchanged. The strings are valid until holder_info_free(ret). */
void holder_info_parse(const char *text, struct holder_info *ret, pawl_entry *entry);
void holder_info_free(struct holder_info *holder_info);

/* Formats the known parts of `backup (pid 4711, ana@web1, "label")`, or "another program". The
 * result can contain control characters. */
void holder_info_format(const pawl_entry *entry, char *ret, size_t size);

/* Formats holder info in the same way, without the label and with '?' for unprintable bytes. */
void holder_info_describe(const char *text, char *ret, size_t size);

/* Sets error->holder to the same description, or to "" if the holder is unknown. */
void holder_info_set_error(const char *text, pawl_error *error);
#endif
