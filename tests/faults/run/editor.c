/* A minimal full-screen program for the terminal tests. It uses raw mode and the alternate screen,
 * and reports window size changes. Ctrl-Z restores the terminal and stops the process group, q
 * quits, and other keys are printed.
 *
 * `editor count` instead prints the number of signals received after each line of input. */
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <termios.h>
#include <unistd.h>

static struct termios saved_modes;
static volatile sig_atomic_t resize_count;

static void on_resize(int sig) {
    (void)sig;
    resize_count++;
}

static void enter_raw_mode(void) {
    struct termios raw = saved_modes;
    cfmakeraw(&raw);
    tcsetattr(0, TCSANOW, &raw);
    dprintf(1, "\033[?1049hEDITOR\r\n");
}

static void leave_raw_mode(void) {
    dprintf(1, "\033[?1049l");
    tcsetattr(0, TCSANOW, &saved_modes);
}

static void show_size(void) {
    struct winsize size = {0};
    ioctl(0, TIOCGWINSZ, &size);
    dprintf(1, "SIZE %dx%d after %d\r\n", size.ws_col, size.ws_row, (int)resize_count);
}

static volatile sig_atomic_t signal_count;

static void on_signal(int sig) {
    (void)sig;
    signal_count++;
}

static int count_signals(void) {
    const int sigs[] = {SIGINT, SIGQUIT, SIGTERM, SIGHUP, SIGUSR1};
    struct sigaction action = {.sa_handler = on_signal, .sa_flags = SA_RESTART};
    char line[64];
    for (size_t i = 0; i < sizeof sigs / sizeof *sigs; i++)
        sigaction(sigs[i], &action, NULL);
    dprintf(1, "READY\n");
    while (fgets(line, sizeof line, stdin) && strcmp(line, "end\n") != 0)
        dprintf(1, "COUNT %d\n", (int)signal_count);
    return 5;
}

int main(int argc, char **argv) {
    if (argc > 1 && strcmp(argv[1], "count") == 0) return count_signals();

    struct sigaction resize = {.sa_handler = on_resize};
    if (tcgetattr(0, &saved_modes)) return 3;

    sigset_t winch, none;
    sigemptyset(&none);
    sigemptyset(&winch);
    sigaddset(&winch, SIGWINCH);

    /* Deliver SIGWINCH only inside ppoll, so that it always interrupts the wait. */
    sigprocmask(SIG_BLOCK, &winch, NULL);
    sigaction(SIGWINCH, &resize, NULL);
    enter_raw_mode();
    for (;;) {
        char key;
        struct pollfd input = {.fd = 0, .events = POLLIN};
        if (ppoll(&input, 1, NULL, &none) < 0) {
            if (resize_count) show_size();
            continue;
        }
        ssize_t n = read(0, &key, 1);
        if (n <= 0 || key == 'q') break;
        if (key == CTRL('Z')) {
            leave_raw_mode();
            kill(0, SIGTSTP);
            enter_raw_mode();
        } else {
            dprintf(1, "KEY %d\r\n", key);
        }
    }

    leave_raw_mode();
    return 0;
}
