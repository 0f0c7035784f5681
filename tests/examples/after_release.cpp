/* Checks that a released or moved-from pawl::lock reports that it is not held. */
#include <iostream>
#include <pawl.hpp>

static int failures = 0;

static void expect(bool passed, const char *description) {
    std::cout << (passed ? "ok" : "not ok") << " - " << description << std::endl;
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

int main() {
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
    return failures != 0;
}
