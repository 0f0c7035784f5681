/* pawl-lab up: runs a temporary lock service on loopback until it is interrupted. */
#include "lab/harness/sandbox.h"
#include "lab/harness/service.h"
#include "lab/lab.h"
#include <getopt.h>
#include <poll.h>
#include <stdio.h>

static const char help[] =
    "usage: pawl-lab up BACKEND [options]\n"
    "  BACKEND     " SERVICE_NAMES "\n"
    "  --nodes N   number of servers (default: 5 for redlock, 3 for etcd)\n"
    "  --rtt DUR   add this round-trip time, such as 2ms\n"
    "  --json      print the URL and the servers' pids as a JSON object\n"
    "Starts servers on free loopback ports, initializes them for pawl and prints their URL.\n"
    "Ctrl-C stops the servers and deletes their data.\n";

struct up_options {
    const char *backend;
    int nodes;
    int64_t rtt_ns;
    bool json;
};

static int print_service(const struct service *service, bool json) {
    if (json) {
        json_t *pids = json_array();
        for (int i = 0; i < service->n_servers; i++)
            json_array_append_new(pids, json_integer(service->servers[i].pid));
        lab_print_json(json_pack("{s:s,s:o}", "url", service->url, "pids", pids), 0);
    } else {
        printf("%s\n\n    export PAWL_URL='%s'\n    pawl run job -- sleep 10\n\n"
               "Press Ctrl-C to stop.\n",
               service->url, service->url);
    }

    if (fflush(stdout) || ferror(stdout))
        return lab_error("cannot write the URL to standard output");
    return LAB_OK;
}

static int run_service(const void *data) {
    const struct up_options *options = data;
    struct service service = {0};

    int code = service_start(&service, options->backend, options->nodes);
    if (code == LAB_OK && options->rtt_ns) code = service_add_rtt(&service, options->rtt_ns);
    if (code == LAB_OK) code = print_service(&service, options->json);
    while (code == LAB_OK && !lab_interrupted)
        poll(NULL, 0, 200);

    service_stop(&service);
    return code;
}

int lab_up(int argc, char **argv) {
    enum { NODES = 256, RTT, JSON };
    static const struct option long_options[] = {{"nodes", required_argument, NULL, NODES},
                                                 {"rtt", required_argument, NULL, RTT},
                                                 {"json", no_argument, NULL, JSON},
                                                 {"help", no_argument, NULL, 'h'},
                                                 {0}};
    struct up_options options = {0};

    opterr = 0;
    for (int option; (option = getopt_long(argc, argv, ":h", long_options, NULL)) != -1;)
        switch (option) {
        case NODES:
            if (lab_option_int("--nodes", 1, SERVICE_MAX_NODES, &options.nodes)) return LAB_FAILED;
            break;
        case RTT:
            if (lab_option_duration("--rtt", &options.rtt_ns)) return LAB_FAILED;
            break;
        case JSON:
            options.json = true;
            break;
        case 'h':
            fputs(help, stdout);
            return LAB_OK;
        default:
            return lab_option_error(option, argv[optind - 1]);
        }

    if (optind == argc) return lab_error("up requires " SERVICE_NAMES "\n%s", help);
    if (optind + 1 < argc) return lab_error("up: unknown argument: %s", argv[optind + 1]);

    options.backend = argv[optind];
    if (!service_is_known(options.backend))
        return lab_error("up requires " SERVICE_NAMES ", not %s", options.backend);
    return sandbox_run(run_service, &options, true);
}
