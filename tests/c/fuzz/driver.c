/* Runs a fuzz target without libFuzzer. The inputs are the corpus files and mutations of them from
 * a fixed seed. The arguments are the corpus and, optionally, the number of mutations of each file.
 * The output is TAP. `./check --fuzz SECONDS` links libFuzzer instead. */
#include "tests/c/fuzz/fuzz.h"
#include "tests/c/lib/xorshift.h"
#include <dirent.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define INPUT_LIMIT 4096

static uint64_t random_state = 0x9E3779B97F4A7C15u;
static size_t random_below(size_t n) {
    return (size_t)(xorshift_next(&random_state) >> 33) % n;
}

/* Flips bits, writes delimiters, deletes or duplicates bytes, or truncates. Returns the new
 * size. */
static size_t mutate(unsigned char *text, size_t size) {
    static const char special[] = "%&=?:/@[],*$+-\r\n\t\"{}\\ 09\x80\xff";

    for (size_t times = 1 + random_below(4); times > 0 && size > 0; times--) {
        size_t offset = random_below(size);
        size_t n = 1 + random_below(size - offset > 8 ? 8 : size - offset);
        switch (random_below(5)) {
        case 0:
            text[offset] ^= (unsigned char)(1u << random_below(8));
            break;
        case 1:
            text[offset] = (unsigned char)special[random_below(sizeof special)];
            break;
        case 2:
            memmove(text + offset, text + offset + n, size - offset - n);
            size -= n;
            break;
        case 3:
            if (size + n > INPUT_LIMIT) break;
            memmove(text + offset + n, text + offset, size - offset);
            size += n;
            break;
        default:
            size = offset;
        }
    }
    return size;
}

static void run_input(const unsigned char *data, size_t size) {
    /* An exact allocation lets the sanitizer detect reads past the end. */
    unsigned char *exact = malloc(size ? size : 1);
    if (!exact) abort();
    memcpy(exact, data, size);
    LLVMFuzzerTestOneInput(exact, size);
    free(exact);
}

int main(int argc, char **argv) {
    static unsigned char text[INPUT_LIMIT];
    static unsigned char copy[INPUT_LIMIT];
    int mutations = (argc > 2 ? atoi(argv[2]) : 500) * (getenv("PAWL_TEST_FULL") ? 40 : 1);
    int files = 0;
    DIR *corpus = argc > 1 ? opendir(argv[1]) : NULL;

    printf("1..1\n");

    for (const struct dirent *entry; corpus && (entry = readdir(corpus));) {
        char path[4096];
        snprintf(path, sizeof path, "%s/%s", argv[1], entry->d_name);
        FILE *file = entry->d_name[0] == '.' ? NULL : fopen(path, "re");
        if (!file) continue;
        size_t size = fread(text, 1, sizeof text, file);
        MUST(fgetc(file) == EOF);
        fclose(file);
        files++;
        fuzz_input_is_seed = true;
        run_input(text, size);
        fuzz_input_is_seed = false;
        for (int i = 0; i < mutations; i++) {
            memcpy(copy, text, size);
            run_input(copy, mutate(copy, size));
        }
    }

    if (corpus) closedir(corpus);
    run_input(text, 0);
    printf("%s 1 - %d files, each with %d mutations\n", files ? "ok" : "not ok", files, mutations);
    return !files;
}
