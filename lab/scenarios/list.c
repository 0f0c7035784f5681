/* pawl-lab list: describes the scenarios. --markdown generates the body of docs/failures.md. */
#include "lab/lab.h"
#include "lab/scenarios/fixture.h"
#include <ctype.h>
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

/* Returns the first scenario whose `text` is the same, so that the page says it only once. */
static const struct scenario *first_with_same(const char *(*text)(const struct scenario *),
                                              const struct scenario *scenario) {
    int i = 0;
    while (strcmp(text(scenarios[i]), text(scenario)) != 0)
        i++;
    return scenarios[i];
}

static const char *summary_of(const struct scenario *scenario) {
    return scenario->summary;
}

static void print_markdown(const struct scenario *scenario) {
    printf("\n## %s\n\n**%c%s.** ", scenario->name, toupper(*scenario->title), scenario->title + 1);

    const struct scenario *first = first_with_same(summary_of, scenario);
    if (first == scenario)
        printf("%s\n\n*Assumption:* %s\n\n*Explanation:* %s\n\n", scenario->summary,
               scenario->assumption, scenario->explanation);
    else
        printf("See [%s](#%s).\n\n", first->name, first->name);

    first = first_with_same(scenario_recipe, scenario);
    if (first == scenario)
        printf("`plain` (%s) ", scenario_recipe(scenario));
    else
        printf("[`plain`](#%s) ", first->name);
    printf("%s, `pawl` %s.\n\n![Timelines](failures/%s.svg)\n",
           outcome_label(scenario->naive_breaks), outcome_label(scenario->pawl_breaks),
           scenario->name);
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
