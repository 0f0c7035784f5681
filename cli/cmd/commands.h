/* Entry points of the subcommands. argv[0] is the name of the subcommand, and the result is the
 * exit code. */
#ifndef PAWL_CLI_CMD_COMMANDS_H
#define PAWL_CLI_CMD_COMMANDS_H

int cmd_break(int argc, char **argv);
int cmd_demo(int argc, char **argv);
int cmd_doctor(int argc, char **argv);
int cmd_fence(int argc, char **argv);
int cmd_hold(int argc, char **argv);
int cmd_init(int argc, char **argv);
int cmd_ls(int argc, char **argv);
int cmd_release(int argc, char **argv);
int cmd_run(int argc, char **argv);
int cmd_token(int argc, char **argv);
int cmd_version(int argc, char **argv);
int cmd_watch(int argc, char **argv);
int cmd_who(int argc, char **argv);
#endif
