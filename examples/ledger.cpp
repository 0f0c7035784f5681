/* Transfers money between two accounts. The ledger is one file, so a transfer is atomic.
 *
 *   ledger LOCKS DIRECTORY FROM TO CENTS        ledger file:/srv/locks /srv/bank ana bob 250
 *
 * Read the balances with `cat DIRECTORY/ledger`. */
#include <cerrno>
#include <cstdlib>
#include <fstream>
#include <iostream>
#include <map>
#include <pawl.hpp>

static std::map<std::string, long> read_accounts(const std::string &path) {
    std::ifstream in(path);
    if (!in && errno != ENOENT) throw pawl::error(PAWL_EDENIED, "cannot read the ledger");

    std::map<std::string, long> accounts;
    std::string name;
    for (long cents; in >> name >> cents;)
        accounts[name] = cents;
    return accounts;
}

static std::string format_accounts(const std::map<std::string, long> &accounts) {
    std::string text;
    for (const auto &account : accounts)
        text += account.first + ' ' + std::to_string(account.second) + '\n';
    return text;
}

int main(int argc, char **argv) try {
    if (argc != 6) {
        std::cerr << "usage: ledger LOCKS DIRECTORY FROM TO CENTS\n";
        return 2;
    }
    for (const std::string account : {argv[3], argv[4]}) {
        if (!account.empty() && account.find_first_of(" \t\n\v\f\r") == std::string::npos) continue;
        std::cerr << "an account name must be one word\n"; // Lines are split at whitespace.
        return 2;
    }

    pawl::client client(argv[1]);
    pawl::lock lock(client, "ledger");
    pawl_backend_info backend = PAWL_BACKEND_INFO_INIT;
    pawl_guarantees(client.get(), &backend);
    const pawl_grant grant = {sizeof grant, "ledger", lock.token(), backend.scheme};
    pawl_error error = PAWL_ERROR_INIT;

    // Seal first, so that no earlier holder can write after the read.
    if (pawl_seal_directory(argv[2], &grant, PAWL_SEAL_STRICT, nullptr, &error))
        throw pawl::error(error.code, error.message);

    const std::string ledger = argv[2] + std::string("/ledger");
    auto accounts = read_accounts(ledger);
    const long cents = std::atol(argv[5]);
    accounts[argv[3]] -= cents;
    accounts[argv[4]] += cents;

    const std::string text = format_accounts(accounts);
    if (pawl_fenced_replace(text.data(), text.size(), ledger.c_str(), &grant, nullptr, &error))
        throw pawl::error(error.code, error.message);
    return 0;
} catch (const pawl::error &error) {
    std::cerr << error.what() << '\n';
    return error.code == PAWL_GSTALE ? 121 : 1;
}
