/* JSON Lines output, built with jansson. The constructors return a new reference, which the "o"
 * format of json_pack and the json_*_new functions consume. */
#ifndef PAWL_CLI_COMMON_JSONL_H
#define PAWL_CLI_COMMON_JSONL_H
#include <jansson.h>
#include <stdint.h>

/* Returns a string, or null if `text` is NULL. Invalid UTF-8 becomes U+FFFD. Use this for all text
 * from outside the program, because jansson rejects invalid UTF-8. */
json_t *jsonl_string(const char *text);

/* Like jsonl_string, but an empty string also becomes null. */
json_t *jsonl_nonempty(const char *text);

/* Returns a token as a string, so that no JSON parser rounds it. Token 0 becomes null. */
json_t *jsonl_token(int64_t token);

/* Returns a Unix time in milliseconds as an RFC 3339 string. */
json_t *jsonl_time(int64_t wall_ms);

/* Consumes `value` and returns its compact encoding, without a newline. Characters that are unsafe
 * on a terminal are escaped. The caller frees the result, which is NULL if memory is exhausted. */
char *jsonl_encode(json_t *value);
#endif
