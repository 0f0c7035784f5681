/* shape.h: what an SQL statement must return.
 *
 * A server, or a host on the path to it, can send any result. Each statement therefore declares a
 * shape, and the connection checks the result against it before any other code reads a value.
 *
 * A shape is a string. Its first character gives the number of rows:
 *
 *     1   exactly one
 *     ?   at most one
 *     *   any number
 *
 * Each further character stands for a column. In upper case, it also admits NULL.
 *
 *     s   any string
 *     b   a boolean of PostgreSQL: "t" or "f"
 *     i   an integer that fits in an int64_t
 *     n   an integer from -SHAPE_NUMBER_MAX to SHAPE_NUMBER_MAX, for times and counts
 *
 * For example, "?sN" is at most one row, with a string and a number that may be NULL. */
#ifndef PAWL_BASE_SHAPE_H
#define PAWL_BASE_SHAPE_H
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* Such numbers can be added, or multiplied by 1000, without an overflow. */
#define SHAPE_NUMBER_MAX (INT64_C(1) << 53)

/* For a statement whose result is not read. */
#define SHAPE_IGNORED NULL

bool shape_admits_size(const char *shape, size_t n_rows, size_t n_columns);

/* `column` counts from 0, and must exist in the shape. `value` is NULL for SQL's NULL. */
bool shape_admits_value(const char *shape, size_t column, const char *value);
#endif
