#include "lab/harness/command.h"
#include <errno.h>
#include <fcntl.h>
#include <math.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <unistd.h>

int lab_error(const char *format, ...) {
    va_list args;
    va_start(args, format);
    fputs("pawl-lab: ", stderr);
    vfprintf(stderr, format, args);
    fputc('\n', stderr);
    va_end(args);
    return LAB_FAILED;
}

int lab_option_error(int result, const char *argument) {
    if (result == ':') return lab_error("%s requires a value", argument);
    return lab_error("unknown option: %s", argument);
}

int lab_check_writable(const char *path) {
    bool existed = access(path, F_OK) == 0;
    int fd = open(path, O_WRONLY | O_CREAT | O_CLOEXEC, 0666);
    if (fd < 0) return lab_error("cannot write %s: %s", path, strerror(errno));

    close(fd);
    if (!existed) unlink(path);
    return LAB_OK;
}

bool lab_parse_duration(const char *text, int64_t *ret_ns) {
    static const struct {
        const char *name;
        double ns;
    } units[] = {{"us", 1e3}, {"ms", 1e6}, {"s", 1e9}, {"m", 60e9}, {"h", 3600e9}, {"", 1e9}};

    /* Require a digit, because strtod also accepts signs, spaces and "inf". */
    const char *first = text + (*text == '.');
    if (*first < '0' || *first > '9') return false;

    char *end;
    double value = strtod(text, &end);
    for (size_t i = 0; i < sizeof units / sizeof *units; i++)
        if (strcmp(end, units[i].name) == 0 && isfinite(value) && value * units[i].ns < 9e18) {
            *ret_ns = (int64_t)(value * units[i].ns);
            return true;
        }
    return false;
}

bool lab_parse_int(const char *text, int64_t min, int64_t max, int64_t *ret) {
    char *end;
    errno = 0;
    long long value = strtoll(text, &end, 10);
    if (errno || end == text || *end || value < min || value > max) return false;

    *ret = value;
    return true;
}

int lab_option_int(const char *option, int min, int max, int *ret) {
    int64_t value;
    if (!lab_parse_int(optarg, min, max, &value))
        return lab_error("%s must be a number from %d to %d, not %s", option, min, max, optarg);

    *ret = (int)value;
    return LAB_OK;
}

int lab_option_duration(const char *option, int64_t *ret_ns) {
    if (lab_parse_duration(optarg, ret_ns)) return LAB_OK;
    return lab_error("%s must be a duration such as 2ms, not %s", option, optarg);
}

void lab_print_json(json_t *json, size_t flags) {
    json_dumpf(json, stdout, JSON_COMPACT | flags);
    putchar('\n');
    json_decref(json);
}

int lab_finish_output(int status) {
    if (fflush(stdout) || ferror(stdout)) return lab_error("cannot write to standard output");
    return status;
}

void lab_raise_fd_limit(void) {
    struct rlimit limit;
    if (getrlimit(RLIMIT_NOFILE, &limit) == 0) {
        limit.rlim_cur = limit.rlim_max;
        setrlimit(RLIMIT_NOFILE, &limit);
    }
}
