/* Simulates each mutant of broken.py. A test passes if some seed violates the mutant's invariant,
 * and the original code passes that seed.
 *
 * Usage: sim-broken [NAME] */
#include "tests/c/sim/broken.h"
#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#define SEEDS 5000

int active_mutant = -1;

static bool seed_finds_bug(unsigned seed, int index) {
    struct outcome mutated;
    active_mutant = index;
    world_run(seed, &mutated);
    if (mutated.violated != mutants[index].invariant) return false;

    struct outcome original;
    active_mutant = -1;
    world_run(seed, &original);
    if (original.violated) return false;

    printf("# seed %u violates '%s' %s\n", seed, invariant_names[mutated.violated], mutated.text);
    return true;
}

/* Each seed gets its own process, because a mutant can also fail an assertion of the core. */
static bool find_bug(int index) {
    for (unsigned seed = 1; seed <= SEEDS; seed++) {
        pid_t pid = fork();
        if (pid == 0) {
            prctl(PR_SET_DUMPABLE, 0);
            _exit(seed_finds_bug(seed, index) ? 0 : 1);
        }

        int status;
        if (pid < 0 || waitpid(pid, &status, 0) != pid) return false;
        if (status == 0) return true;
    }
    return false;
}

int main(int argc, char **argv) {
    int n = 0;
    bool failed = false;
    setvbuf(stdout, NULL, _IOLBF, 0);
    world_init();

    for (int i = 0; mutants[i].name; i++) {
        if (argc > 1 && strcmp(argv[1], mutants[i].name) != 0) continue;
        bool found = find_bug(i);
        printf("%sok %d - %s: %s\n", found ? "" : "not ", ++n, mutants[i].name, mutants[i].bug);
        failed |= !found;
    }

    printf("1..%d\n", n);
    return failed || n == 0;
}
