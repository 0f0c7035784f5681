/* The functions that fence the files of a directory. See backends/file/fence.h. */
#include "backends/file/directory.h"
#include "backends/file/fence.h"
#include "base/abi_struct.h"
#include "base/export.h"
#include "os/clock.h"
#include "pawl_private.h"
#include <unistd.h>

struct request {
    pawl_fence_options options;
    struct fence claim;
};

static int read_request(const pawl_grant *grant, const pawl_fence_options *options,
                        struct request *ret, pawl_error *error) {
    ret->options = (pawl_fence_options)PAWL_FENCE_OPTIONS_INIT;
    int code = abi_struct_read(&ret->options, options, "fence options", error);
    if (!code && ret->options.wait_ms < 0)
        code = error_set(error, PAWL_EINVALID, NULL, "the timeout must not be negative");
    return code ? code : fence_claim(grant, ret->options.writer, &ret->claim, error);
}

PAWL_EXPORT int pawl_draft_open(const char *path, const pawl_grant *grant,
                                const pawl_fence_options *options, pawl_draft **ret,
                                pawl_error *error) {
    struct request request;
    int code = read_request(grant, options, &request, error);
    if (code) return code;
    if (!path) return error_set(error, PAWL_EINVALID, NULL, "the path is NULL");

    return draft_open(path, &request.claim, &request.options, ret, error);
}

PAWL_EXPORT int pawl_draft_write(pawl_draft *draft, const void *content, size_t size,
                                 pawl_error *error) {
    return draft_write(draft, content, size, error);
}

PAWL_EXPORT int pawl_draft_publish(pawl_draft *draft, pawl_error *error) {
    return draft_publish(draft, error);
}

PAWL_EXPORT void pawl_draft_close(pawl_draft *draft) {
    draft_close(draft);
}

PAWL_EXPORT int pawl_fenced_replace(const void *content, size_t size, const char *path,
                                    const pawl_grant *grant, const pawl_fence_options *options,
                                    pawl_error *error) {
    pawl_draft *draft = NULL;
    int code = pawl_draft_open(path, grant, options, &draft, error);
    if (!code) code = draft_write(draft, content, size, error);
    if (!code) code = draft_publish(draft, error);
    draft_close(draft);
    return code;
}

static int seal(const char *directory, enum fence_intent intent, const pawl_grant *grant,
                pawl_seal_mode mode, const pawl_fence_options *options, pawl_passage **ret,
                pawl_error *error) {
    struct request request;
    struct fence_directory data;
    int code = read_request(grant, options, &request, error);
    if (!code && intent == FENCE_SEAL && request.options.single_use)
        code = error_set(error, PAWL_EINVALID, NULL,
                         "the option single_use applies to writes, not to a seal");
    if (!code) code = fence_open_data(directory, &data, error);
    if (code) return code;

    request.claim.is_strict_seal = mode != PAWL_SEAL_REPEATABLE;
    request.claim.seal_id = request.options.seal_id;
    code = fence_pass(&data, &request.claim, intent, request.options.single_use,
                      clock_after_ms(clock_now_ns(), request.options.wait_ms), ret, error);
    close(data.fd);
    return code;
}

PAWL_EXPORT int pawl_seal_directory(const char *directory, const pawl_grant *grant,
                                    pawl_seal_mode mode, const pawl_fence_options *options,
                                    pawl_error *error) {
    pawl_passage *passage = NULL;
    int code = seal(directory, FENCE_SEAL, grant, mode, options, &passage, error);
    return code ? code : fence_leave(passage, error);
}

PAWL_EXPORT int pawl_fence_enter(const char *directory, const pawl_grant *grant,
                                 const pawl_fence_options *options, pawl_passage **ret,
                                 pawl_error *error) {
    return seal(directory, FENCE_EXEC, grant, PAWL_SEAL_REPEATABLE, options, ret, error);
}

PAWL_EXPORT int pawl_fence_leave(pawl_passage *passage, pawl_error *error) {
    return fence_leave(passage, error);
}
