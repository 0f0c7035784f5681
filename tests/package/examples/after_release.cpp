/* Checks that a released or moved-from pawl::lock reports that it is not held, and that the options
 * take effect. */
#include <iostream>
#include <pawl.hpp>

static int cases = 0, failures = 0;

static void expect(bool passed, const char *description) {
    std::cout << (passed ? "ok" : "not ok") << " " << ++cases << " - " << description << std::endl;
    failures += !passed;
}

static void expect_not_held(pawl::lock &lock, const std::string &state) {
    int code = PAWL_OK;
    try {
        lock.check();
    } catch (const pawl::error &error) {
        code = error.code;
    }
    expect(code == PAWL_ELOST, (state + ": check() throws PAWL_ELOST").c_str());
    expect(!lock.held() && lock.token() == 0 && lock.name().empty(),
           (state + ": not held, no token, no name").c_str());
    lock.release(); /* A second release has no effect. */
}

static void check_options() {
    pawl::client client("mem:options");
    pawl::lock first(client, "pool", pawl::options().slots(2));
    pawl::lock second(client, "pool", pawl::options().slots(2));
    expect(first.slot() + second.slot() == 3, "two holders get different slots");

    pawl::lock set(client, "b", pawl::options().shared().also("a"));
    pawl::lock reader(client, "a", pawl::options().shared().wait_ms(0));
    expect(set.name_count() == 2 && set.name(1) == "a" && set.token(1) > 0, "a set has its names");
    expect(pawl_token_at(set.get(), 1) == set.token(1), "get() returns the C handle");

    pawl::lock fixed(client, "fixed", pawl::options().fixed().ttl_ms(60000));
    fixed.extend(120000);
    fixed.release_after(60000);
    expect_not_held(fixed, "released with a delay");
}

static void check_name_with_nul() {
    pawl::client client("mem:nul");
    int code = PAWL_OK;
    try {
        pawl::lock lock(client, std::string("a\0b", 3));
    } catch (const pawl::error &error) {
        code = error.code;
    }
    expect(code == PAWL_EINVALID, "a name is not truncated at a NUL character");
}

int main() {
    check_options();
    check_name_with_nul();

    pawl::client client("mem:after-release");
    pawl::lock first(client, "n");
    const int64_t token = first.token();
    pawl::lock second(std::move(first));
    expect(second.held() && second.token() == token && second.name() == "n",
           "a move transfers the lock");
    second.check();
    expect_not_held(first, "moved from");
    second.release();
    expect_not_held(second, "released");
    pawl::lock third(client, "n", 0);
    expect(third.held(), "the lock can be acquired again");
    std::cout << "1.." << cases << std::endl;
    return failures != 0;
}
