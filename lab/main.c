/* pawl-lab reproduces lock failures on real servers, checks histories and runs benchmarks. */
#include "cli/common/secrets.h"
#include "lab/lab.h"
#include "pawl.h"
#include <stdio.h>
#include <string.h>

static const struct {
    const char *name;
    const char *summary;
    int (*run)(int argc, char **argv);
} commands[] = {
    {"list", "list the failure scenarios", lab_list},
    {"run", "run scenarios with a naive lock, with pawl, and with pawl and a guard", lab_run},
};

static void usage(FILE *out) {
    fputs("usage: pawl-lab COMMAND [options]\n", out);
    for (size_t i = 0; i < sizeof commands / sizeof *commands; i++)
        fprintf(out, "  %-8s %s\n", commands[i].name, commands[i].summary);
    fputs("For details, run pawl-lab COMMAND --help or see pawl-lab(1).\n", out);
}

int main(int argc, char **argv) {
    if (!secrets_hide(argc, argv)) return lab_error("out of memory");
    if (argc > 1 && (strcmp(argv[1], "--help") == 0 || strcmp(argv[1], "-h") == 0)) {
        usage(stdout);
        return lab_finish_output(LAB_OK);
    }
    if (argc > 1 && strcmp(argv[1], "--version") == 0) {
        printf("pawl-lab %s\n", pawl_version());
        return lab_finish_output(LAB_OK);
    }

    for (size_t i = 0; argc > 1 && i < sizeof commands / sizeof *commands; i++)
        if (strcmp(argv[1], commands[i].name) == 0)
            return lab_finish_output(commands[i].run(argc - 1, argv + 1));
    if (argc > 1) lab_error("unknown command: %s", argv[1]);
    usage(stderr);
    return LAB_FAILED;
}
