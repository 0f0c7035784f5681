/* pawl.hpp: pawl.h for C++11. Locks are released when they go out of scope, and errors are thrown
 * as pawl::error. Header only; link with -lpawl.
 *
 *     pawl::client client("file:/srv/locks");
 *     pawl::lock lock(client, "acct");   // waits; throws pawl::error
 *     lock.check();                      // throws if it was lost meanwhile
 *
 * Pass lock.name() and lock.token() to the functions of pawl_fence.h, as examples/ledger.cpp does.
 */
#ifndef PAWL_HPP
#define PAWL_HPP
#include "pawl_fence.h"
#include <stdexcept>
#include <string>
#include <utility>
#include <vector>

namespace pawl {

/* Thrown when a call fails. `code` is a PAWL_E* or PAWL_G* value. */
class error : public std::runtime_error {
  public:
    error(int code_, const char *text, const char *holder_ = "", int reason_ = -1)
        : std::runtime_error(text), code(code_), holder(holder_), reason(reason_) {
    }
    const int code;
    const std::string holder; /* as in pawl_error */
    const int reason;         /* as in pawl_error */
};

namespace detail {
struct call_status : pawl_error {
    call_status() : pawl_error(PAWL_ERROR_INIT) {
    }
    void throw_if_failed(int result) const {
        if (result != PAWL_OK) throw error(result, message, holder, reason);
    }
};

/* A truncated string would name another lock. */
inline const char *c_string(const std::string &text) {
    if (text.find('\0') != std::string::npos)
        throw error(PAWL_EINVALID, "a name or URL must not contain a NUL character");
    return text.c_str();
}
} // namespace detail

/* Owns a reference to a pawl_client. Threads may share it. The connections close when this object
 * and all its locks are gone. */
class client {
  public:
    /* Opens a client for `url`. Throws the errors of pawl_open. */
    explicit client(const std::string &url, const pawl_options *options = nullptr) {
        detail::call_status status;
        status.throw_if_failed(pawl_open(detail::c_string(url), options, &handle, &status));
    }
    ~client() {
        pawl_client_unref(handle);
    }
    client(const client &) = delete;
    client &operator=(const client &) = delete;
    /* Reports all locks as lost and releases them. See pawl_shutdown. */
    void shutdown() {
        pawl_shutdown(handle);
    }
    /* Returns the C handle, which this object still owns. */
    pawl_client *get() const {
        return handle;
    }

  private:
    pawl_client *handle = nullptr;
};

/* Builds pawl_acquire_options, as in pawl::options().slots(4).wait_ms(500). */
class options {
  public:
    options &wait_ms(int64_t value) {
        values.wait_ms = value;
        return *this;
    }
    options &ttl_ms(int64_t value) {
        values.ttl_ms = value;
        return *this;
    }
    options &max_hold_ms(int64_t value) {
        values.max_hold_ms = value;
        return *this;
    }
    options &shared(bool value = true) {
        values.shared = value;
        return *this;
    }
    options &slots(int value) {
        values.slots = value;
        return *this;
    }
    options &fixed(bool value = true) {
        values.fixed = value;
        return *this;
    }
    /* Names a held lock, as lock::get returns it, to detect a deadlock with the caller itself. */
    options &enclosing(pawl_lock *value) {
        values.enclosing = value;
        return *this;
    }
    /* Adds a name to acquire together with the first one. See "sets" in pawl.h. */
    options &also(const std::string &name) {
        names.push_back(name);
        return *this;
    }
    /* Adopts the lock that lock::detach has reserved. See "hand-over" in pawl.h. */
    options &ticket(const std::string &value) {
        tickets.assign(1, value);
        return *this;
    }

  private:
    friend class lock;
    pawl_acquire_options values = PAWL_ACQUIRE_INIT;
    std::vector<std::string> names;
    std::vector<std::string> tickets; /* at most one */
};

/* Holds a lock from construction until release() or destruction. The const methods are
 * thread-safe. */
class lock {
  public:
    /* Acquires `name`, waiting up to `wait_ms`. Throws the errors of pawl_acquire. */
    lock(const client &client, const std::string &name, int64_t wait_ms = PAWL_FOREVER)
        : lock(client, name, options().wait_ms(wait_ms)) {
    }
    lock(const client &client, const std::string &name, const options &settings) {
        std::vector<const char *> also;
        for (const std::string &further : settings.names)
            also.push_back(detail::c_string(further));

        pawl_acquire_options values = settings.values;
        values.also = also.data();
        values.n_also = also.size();
        if (!settings.tickets.empty()) values.ticket = detail::c_string(settings.tickets[0]);

        detail::call_status status;
        status.throw_if_failed(
            pawl_acquire(client.get(), detail::c_string(name), &values, &handle, &status));
    }
    lock(lock &&other) noexcept : handle(other.handle) {
        other.handle = nullptr;
    }
    lock(const lock &) = delete;
    lock &operator=(const lock &) = delete;
    ~lock() {
        /* Errors are ignored, because an unreleased lock expires after its ttl. */
        if (handle) pawl_release(handle, 2000, nullptr);
    }
    /* Returns the fencing token of the name at `index`, or 0 after release() or a move. */
    int64_t token(size_t index = 0) const {
        return handle ? pawl_token_at(handle, index) : 0;
    }
    /* Returns the name at `index`, or "" after release() or a move. */
    std::string name(size_t index = 0) const {
        return index < name_count() ? pawl_name_at(handle, index) : "";
    }
    size_t name_count() const {
        return handle ? pawl_name_count(handle) : 0;
    }
    /* Returns the slot of a semaphore, starting at 1, or 0. */
    int slot() const {
        return handle ? pawl_slot(handle) : 0;
    }
    /* Returns whether the lock is still held. Does no I/O. */
    bool held() const {
        return handle && pawl_check(handle) == PAWL_OK;
    }
    /* Throws an error with the code PAWL_ELOST unless the lock is still held. */
    void check() const {
        detail::call_status status;
        if (!handle) throw error(PAWL_ELOST, "the lock was released");
        status.throw_if_failed(pawl_explain(handle, &status));
    }
    /* Extends a fixed lease. Throws the errors of pawl_extend. */
    void extend(int64_t ttl_ms, int64_t wait_ms = 2000) const {
        detail::call_status status;
        check();
        status.throw_if_failed(pawl_extend(handle, ttl_ms, wait_ms, &status));
    }
    /* Releases a fixed lease with a delay. Throws the errors of pawl_release_after. */
    void release_after(int64_t delay_ms, int64_t wait_ms = 2000) {
        detail::call_status status;
        check();
        status.throw_if_failed(pawl_release_after(handle, delay_ms, wait_ms, &status));
        release();
    }
    /* Ends the hold and returns a ticket for options::ticket. Throws the errors of pawl_detach. */
    std::string detach(int64_t ttl_ms, int64_t wait_ms = 0) {
        detail::call_status status;
        char ticket[PAWL_TICKET_SIZE];
        check();
        status.throw_if_failed(pawl_detach(handle, ttl_ms, wait_ms, ticket, &status));
        release();
        return ticket;
    }
    /* Releases the lock, waiting up to `wait_ms`. Throws the errors of pawl_release. Further calls
     * do nothing. */
    void release(int64_t wait_ms = 2000) {
        detail::call_status status;
        pawl_lock *released = handle;
        handle = nullptr;
        if (released) status.throw_if_failed(pawl_release(released, wait_ms, &status));
    }
    /* Returns the C handle, as for pawl_once_check, or nullptr after release() or a move. This
     * object still owns it. */
    pawl_lock *get() const {
        return handle;
    }

  private:
    pawl_lock *handle = nullptr;
};

} // namespace pawl
#endif
