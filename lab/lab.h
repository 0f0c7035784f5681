/* The subcommands of pawl-lab. Each returns an exit status. */
#ifndef PAWL_LAB_LAB_H
#define PAWL_LAB_LAB_H
#include "lab/harness/command.h"

int lab_check(int argc, char **argv);
int lab_bench(int argc, char **argv);
int lab_list(int argc, char **argv);
int lab_run(int argc, char **argv);
int lab_up(int argc, char **argv);
int lab_torture(int argc, char **argv);
#endif
