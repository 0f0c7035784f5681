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

static bool is_same_file(const char *path, const struct stat *file) {
    struct stat found;
    return stat(path, &found) == 0 && found.st_dev == file->st_dev && found.st_ino == file->st_ino;
}

PAWL_EXPORT int pawl_fenced_replace(const char *draft, const char *path, const pawl_grant *grant,
                                    const pawl_fence_options *options, pawl_error *error) {
    struct request request;
    int code = read_request(grant, options, &request, error);
    if (code) return code;
    if (!draft || !path) return error_set(error, PAWL_EINVALID, NULL, "a path is NULL");

    struct stat status;
    int fd = open(draft, O_RDONLY | O_NOFOLLOW | O_NONBLOCK | O_NOCTTY | O_CLOEXEC);
    if (fd < 0) return directory_errno(NULL, draft, "open the draft", error);

    if (fstat(fd, &status) != 0 || !S_ISREG(status.st_mode))
        code = error_set(error, PAWL_EINVALID, draft, "the draft %s is not a regular file", draft);
    else if (is_same_file(path, &status))
        code = error_set(error, PAWL_EINVALID, draft,
                         "the draft is %s itself, so it was written without the fence; write it "
                         "to another path",
                         path);
    else
        code =
            fence_replace(fd, status.st_mode & 0777, path, &request.claim, &request.options, error);

    if (!code && is_same_file(draft, &status)) unlink(draft);
    close(fd);
    return code;
}

PAWL_EXPORT int pawl_fenced_write(int fd, const char *path, const pawl_grant *grant,
                                  const pawl_fence_options *options, pawl_error *error) {
    struct request request;
    int code = read_request(grant, options, &request, error);
    return code ? code : fence_replace(fd, 0666, path, &request.claim, &request.options, error);
}

static int pass(const char *directory, enum fence_intent intent, const pawl_grant *grant,
                const pawl_fence_options *options, pawl_passage **ret, pawl_error *error) {
    struct request request;
    struct fence_directory data;
    int code = read_request(grant, options, &request, error);
    if (!code && intent == FENCE_SEAL && request.options.strict)
        code = error_set(error, PAWL_EINVALID, NULL, "strict applies to writes, not to a seal");
    if (!code) code = fence_open_data(directory, &data, error);
    if (code) return code;

    code = fence_pass(&data, &request.claim, intent, request.options.strict,
                      clock_after_ms(clock_now_ns(), request.options.wait_ms), ret, error);
    close(data.fd);
    return code;
}

PAWL_EXPORT int pawl_seal_directory(const char *directory, const pawl_grant *grant,
                                    const pawl_fence_options *options, pawl_error *error) {
    pawl_passage *passage = NULL;
    int code = pass(directory, FENCE_SEAL, grant, options, &passage, error);
    return code ? code : fence_leave(passage, error);
}

PAWL_EXPORT int pawl_fence_enter(const char *directory, const pawl_grant *grant,
                                 const pawl_fence_options *options, pawl_passage **ret,
                                 pawl_error *error) {
    return pass(directory, FENCE_EXEC, grant, options, ret, error);
}

PAWL_EXPORT int pawl_fence_leave(pawl_passage *passage, pawl_error *error) {
    return fence_leave(passage, error);
}
