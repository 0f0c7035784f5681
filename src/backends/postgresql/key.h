/* Maps lock names to advisory lock keys. pawl.key in sql/lock.sql does the same on the server.
 *
 * The URL parameter `advisory-key` selects the mapping, so that pawl can share locks with programs
 * that already use advisory locks. A bigint key never conflicts with a pair of integers. */
#ifndef PAWL_BACKENDS_POSTGRESQL_KEY_H
#define PAWL_BACKENDS_POSTGRESQL_KEY_H
#include "backends/postgresql/constants.h"
#include "base/error.h"
#include <stdbool.h>
#include <stdint.h>

#define KEY_TEXT_SIZE (MAX_NAME_BYTES + 1)

/* The server does not know names, so `pawl ls` shows a lock as "key:NUMBER" or "key:CLASS/ID". */
#define RAW_KEY_PREFIX "key:"

enum key_mode {
    KEY_HASHTEXTEXTENDED, /* the server's 64-bit hashtextextended(name, 0); the default */
    KEY_HASHTEXT,         /* the server's 32-bit hashtext(name) */
    KEY_FNV1A63,          /* 64-bit FNV-1a without the sign bit, common in Go */
    KEY_JAVA31,           /* Java's String.hashCode() without the sign bit */
    KEY_INT8,             /* the name is a decimal number */
    KEY_INT4X2,           /* "CLASS/ID", where each part is a number or a word for hashtext */
};

/* The statement parameters that identify a lock. */
struct key {
    int count;
    const char *values[2]; /* point into `text` or at the name */
    char text[2][KEY_TEXT_SIZE];
};

bool pg_key_mode_parse(const char *text, enum key_mode *ret);
int pg_key_parameter_count(enum key_mode mode);

/* Fails with PAWL_EINVALID if the name does not have the form that the mode requires. */
bool pg_key_from_name(enum key_mode mode, const char *name, size_t length, struct key *ret,
                      pawl_error *error);

/* Parses a name with RAW_KEY_PREFIX. Returns how many numbers it has, or 0 for any other name. */
int pg_key_parse_raw(const char *name, int64_t ret[2]);

/* Returns SQL that computes the arguments of an advisory lock function from the parameters. */
const char *pg_key_arguments_sql(enum key_mode mode);

/* Like pg_key_arguments_sql, but packs a pair of integers into one bigint. */
const char *pg_key_packed_sql(enum key_mode mode);

/* The value of pg_locks.objsubid for keys of this mode. */
int pg_key_objsubid(enum key_mode mode);
#endif
