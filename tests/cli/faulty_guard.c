/* A file-based guard with selectable bugs, for testing `pawl guard test --exec`.
 *
 * Usage: faulty_guard MODE DIRECTORY SUBCOMMAND ARG...
 *
 *   correct          has no bug
 *   read-then-write  compares and writes without locking the record
 *   once             rejects a second write with the same token
 *   float            stores the token in a float
 *   reset-deletes    deletes the record on reset
 *   data-etag        detects conflicts only by the data, like S3 with the token in metadata
 */
#include "base/token.h"
#include "base/url.h"
#include "os/clock.h"
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <unistd.h>

static const char *mode;
static int lock_fd;
static char path[4096], temporary_path[4200], lock_path[4200];

struct record {
    uint64_t token;
    char lock[1024];
    char writer[1024];
    char resets[8192];
    char *data;
    size_t length;
};

enum { EXIT_REFUSED = 119, EXIT_STALE = 121, EXIT_FAILED = 125 };
enum { DATA_SIZE = 1 << 22, RETRY = -1 };
static char input[DATA_SIZE], stored[DATA_SIZE];

static int read_record(struct record *ret) {
    FILE *file = fopen(path, "r");
    char line[8192];
    memset(ret, 0, sizeof *ret);
    if (!file) return 0;
    if (!fgets(line, sizeof line, file)) exit(EXIT_FAILED);
    ret->token =
        strcmp(mode, "float") == 0 ? (uint64_t)strtof(line, NULL) : strtoull(line, NULL, 10);
    if (!fgets(ret->lock, sizeof ret->lock, file) || !fgets(ret->writer, sizeof ret->writer, file))
        exit(EXIT_FAILED);
    ret->lock[strcspn(ret->lock, "\n")] = ret->writer[strcspn(ret->writer, "\n")] = 0;
    while (fgets(line, sizeof line, file) && *line != '\n')
        if (strlen(ret->resets) + strlen(line) < sizeof ret->resets) strcat(ret->resets, line);
    ret->data = stored;
    ret->length = fread(stored, 1, sizeof stored, file);
    fclose(file);
    return 1;
}

static void write_record(const struct record *record) {
    FILE *file = fopen(temporary_path, "w");
    if (!file) exit(EXIT_FAILED);
    if (strcmp(mode, "float") == 0)
        fprintf(file, "%.0f\n", (double)(float)record->token);
    else
        fprintf(file, "%" PRIu64 "\n", record->token);
    fprintf(file, "%s\n%s\n%s\n", record->lock, record->writer, record->resets);
    fwrite(record->data ? record->data : "", 1, record->length, file);
    if (fclose(file) || rename(temporary_path, path)) exit(EXIT_FAILED);
}

static int refuse(const char *word) {
    puts(word);
    return EXIT_REFUSED;
}

/* Widens the race window by 10 ms. */
static void simulate_round_trip(void) {
    clock_wait_fd(-1, 0, clock_after_ms(clock_now_ns(), 10), -1);
}

/* Lets other writers in for one network round trip, then compares the data alone. */
static bool data_changes_meanwhile(const struct record *before) {
    static char copy[DATA_SIZE];
    struct record after;
    memcpy(copy, stored, before->length);

    flock(lock_fd, LOCK_UN);
    simulate_round_trip();
    flock(lock_fd, LOCK_EX);

    read_record(&after);
    return after.length != before->length || memcmp(copy, stored, after.length) != 0;
}

/* argv is SUBCOMMAND RESOURCE LOCK TOKEN WRITER [accept-jump]. */
static int try_write(int argc, char **argv, bool seal, size_t length) {
    struct record record;
    uint64_t token = 0, reference = (uint64_t)clock_wall_us();
    if (argc < 5) return EXIT_FAILED;

    int exists = read_record(&record);
    if (!*argv[3]) return refuse("no-token");
    if (!token_parse(argv[3], &token)) return refuse("damaged");
    if (exists && strcmp(record.lock, argv[2]) != 0) return refuse("wrong-lock");
    if (record.token > reference) reference = record.token;
    if (token > reference + TOKEN_DAY_US && argc < 6) return refuse("damaged");
    if (strcmp(mode, "float") == 0) token = (uint64_t)(float)token;
    if (strcmp(mode, "once") == 0 && exists && !seal && token <= record.token) return EXIT_STALE;
    if (exists && token < record.token) return EXIT_STALE;
    if (strcmp(mode, "data-etag") == 0 && data_changes_meanwhile(&record)) return RETRY;
    if (strcmp(mode, "read-then-write") == 0) simulate_round_trip();
    record.token = token;
    snprintf(record.lock, sizeof record.lock, "%s", argv[2]);
    snprintf(record.writer, sizeof record.writer, "%s", argv[4]);
    if (!seal) {
        record.data = input;
        record.length = length;
    }
    write_record(&record);
    return 0;
}

static int handle_write(int argc, char **argv, bool seal) {
    size_t length = seal ? 0 : fread(input, 1, sizeof input, stdin);
    int code = RETRY;
    while (code == RETRY)
        code = try_write(argc, argv, seal, length);
    return code;
}

static int handle_reset(char **argv) {
    struct record record;
    if (!read_record(&record)) return 1;
    if (strcmp(mode, "reset-deletes") == 0) return unlink(path) ? EXIT_FAILED : 0;

    size_t used = strlen(record.resets);
    snprintf(record.resets + used, sizeof record.resets - used, "%" PRIu64 " %s %s %s\n",
             record.token, argv[2], argv[3], argv[4]);
    record.token = strtoull(argv[2], NULL, 10);
    write_record(&record);
    return 0;
}

int main(int argc, char **argv) {
    struct record record;
    if (argc < 5) return EXIT_FAILED;

    mode = argv[1];
    snprintf(path, sizeof path, "%s/", argv[2]);
    url_escape(path, sizeof path, argv[4], strlen(argv[4]), "_-");
    snprintf(temporary_path, sizeof temporary_path, "%s.%d", path, (int)getpid());
    snprintf(lock_path, sizeof lock_path, "%s.lock", path);
    lock_fd = open(lock_path, O_RDWR | O_CREAT, 0666);
    if (lock_fd < 0 || (strcmp(mode, "read-then-write") != 0 && flock(lock_fd, LOCK_EX) < 0))
        return EXIT_FAILED;

    const char *subcommand = argv[3];
    if (strcmp(subcommand, "put") == 0 || strcmp(subcommand, "seal") == 0)
        return handle_write(argc - 3, argv + 3, *subcommand == 's');
    if (strcmp(subcommand, "reset") == 0 && argc == 8) return handle_reset(argv + 3);
    if (!read_record(&record)) return 1;
    if (strcmp(subcommand, "audit") == 0) return fputs(record.resets, stdout) < 0;

    printf("%" PRIu64 "\n%s\n%s\n", record.token, record.lock, record.writer);
    fwrite(record.data, 1, record.length, stdout);
    return 0;
}
