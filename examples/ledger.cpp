/* Transfers money between two accounts. The ledger is one guarded record, so a transfer is atomic.
 *
 *   ledger LOCKS GUARD FROM TO CENTS        ledger file:/srv/locks dir:/srv/bank ana bob 250
 *   ledger LOCKS GUARD                      prints the balances */
#include <cstdlib>
#include <iostream>
#include <map>
#include <pawl.hpp>
#include <sstream>

static std::map<std::string, long> read_accounts(pawl::guard &bank) {
    std::map<std::string, long> accounts;
    std::string text, name;
    long cents;
    if (bank.get("ledger", text))
        for (std::istringstream in(text); in >> name >> cents;)
            accounts[name] = cents;
    return accounts;
}

static std::string format_accounts(const std::map<std::string, long> &accounts) {
    std::ostringstream out;
    for (const auto &account : accounts)
        out << account.first << ' ' << account.second << '\n';
    return out.str();
}

int main(int argc, char **argv) try {
    if (argc != 3 && argc != 6) {
        std::cerr << "usage: ledger LOCKS GUARD [FROM TO CENTS]\n";
        return 2;
    }
    pawl::guard bank(argv[2]);
    if (argc == 3) {
        std::cout << format_accounts(read_accounts(bank));
        return 0;
    }
    for (const std::string account : {argv[3], argv[4]}) {
        if (!account.empty() && account.find_first_of(" \t\n\v\f\r") == std::string::npos) continue;
        std::cerr << "an account name must be one word\n"; // Records are split at whitespace.
        return 2;
    }

    pawl::client client(argv[1]);
    pawl::lock lock(client, "ledger");
    bank.seal("ledger", lock); // Seal first, so that no earlier holder can write after the read.

    auto accounts = read_accounts(bank);
    const long cents = std::atol(argv[5]);
    accounts[argv[3]] -= cents;
    accounts[argv[4]] += cents;
    bank.put("ledger", lock, format_accounts(accounts));
    return 0;
} catch (const pawl::error &error) {
    std::cerr << error.what() << '\n';
    return error.code == PAWL_GSTALE ? 121 : 1;
}
