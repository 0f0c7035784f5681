/* pawl-lab list: describes the scenarios. --markdown generates the body of docs/failures.md. */
#include "lab/lab.h"
#include "lab/scenarios/fixture.h"
#include <stdio.h>
#include <string.h>

static void print_line(const struct scenario *scenario) {
    printf("%-20s %-11s %s%s\n", scenario->name, scenario->service, scenario->title,
           scenario->quick ? " (quick)" : "");
}

static void print_full(const struct scenario *scenario) {
    print_line(scenario);
    printf("    What happens: %s\n"
           "    Common assumption: %s\n"
           "    Explanation: %s\n"
           "    Naive lock: %s\n\n",
           scenario->summary, scenario->assumption, scenario->explanation,
           scenario_recipe(scenario));
}

static const char *outcome_label(bool breaks) {
    return breaks ? "**breaks**" : "holds";
}

static void print_markdown(const struct scenario *scenario) {
    printf("\n## %s\n\n%c%s.\n\n", scenario->name,
           *scenario->title >= 'a' && *scenario->title <= 'z' ? *scenario->title - 'a' + 'A'
                                                              : *scenario->title,
           scenario->title + 1);
    printf("**What happens.** %s\n\n**Common assumption.** %s\n\n**Explanation.** %s\n\n",
           scenario->summary, scenario->assumption, scenario->explanation);
    printf("| Naive lock (`plain`) | `pawl` | `guarded` |\n"
           "| --- | --- | --- |\n"
           "| %s: %s | %s | holds |\n\n",
           outcome_label(scenario->naive_breaks), scenario_recipe(scenario),
           outcome_label(scenario->pawl_breaks));
    printf("![Timelines of %s](failures/%s.svg)\n", scenario->name, scenario->name);
}

int lab_list(int argc, char **argv) {
    void (*print)(const struct scenario *) = print_line;
    for (int i = 1; i < argc; i++)
        if (strcmp(argv[i], "-v") == 0 || strcmp(argv[i], "--verbose") == 0)
            print = print_full;
        else if (strcmp(argv[i], "--markdown") == 0)
            print = print_markdown;
        else if (strcmp(argv[i], "-h") == 0 || strcmp(argv[i], "--help") == 0) {
            puts("usage: pawl-lab list [options]\n"
                 "  -v, --verbose    describe each scenario\n"
                 "  --markdown       print the descriptions as Markdown");
            return LAB_OK;
        } else
            return lab_error("list: unknown argument: %s", argv[i]);

    for (int i = 0; scenarios[i]; i++)
        print(scenarios[i]);
    return LAB_OK;
}
