#include "cli/common/suggestion.h"
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

enum { WORD_MAX = 31 };

static size_t smaller(size_t a, size_t b) {
    return a < b ? a : b;
}

/* Counts the insertions, deletions, substitutions and adjacent swaps between two words. */
static size_t edit_distance(const char *from, const char *to) {
    size_t from_length = strlen(from);
    size_t to_length = strlen(to);
    if (from_length > WORD_MAX || to_length > WORD_MAX) return SIZE_MAX;

    size_t cost[WORD_MAX + 1][WORD_MAX + 1];
    for (size_t i = 0; i <= from_length; i++)
        cost[i][0] = i;
    for (size_t j = 0; j <= to_length; j++)
        cost[0][j] = j;

    for (size_t i = 1; i <= from_length; i++) {
        for (size_t j = 1; j <= to_length; j++) {
            size_t best = cost[i - 1][j - 1] + (from[i - 1] != to[j - 1]);
            best = smaller(best, cost[i - 1][j] + 1);
            best = smaller(best, cost[i][j - 1] + 1);

            bool swapped = i > 1 && j > 1 && from[i - 1] == to[j - 2] && from[i - 2] == to[j - 1];
            if (swapped) best = smaller(best, cost[i - 2][j - 2] + 1);
            cost[i][j] = best;
        }
    }
    return cost[from_length][to_length];
}

void suggestion_consider(struct suggestion *suggestion, const char *candidate) {
    size_t length = strlen(suggestion->text);
    size_t max_distance = length > 5 ? 2 : 1;
    bool is_prefix = length > 2 && strncmp(candidate, suggestion->text, length) == 0;
    size_t distance = is_prefix ? 1 : edit_distance(suggestion->text, candidate);
    if (distance > max_distance || (suggestion->word && distance >= suggestion->distance)) return;

    suggestion->word = candidate;
    suggestion->distance = distance;
    snprintf(suggestion->hint, sizeof suggestion->hint, "; did you mean '%s'?", candidate);
}
