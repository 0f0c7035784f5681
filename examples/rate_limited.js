#!/usr/bin/env node
// Makes N calls to an API that allows one caller at a time and one call per 100 ms.
//
//   rate_limited.js LOCKS N
//
// Each caller waits 100 ms before it releases the lock, so the limit applies across machines. The
// API cannot check tokens. If a caller stalls for longer than the TTL, two calls may overlap and
// cause a "429 Too Many Requests".
"use strict";
const { spawn } = require("child_process");
const readline = require("readline");
const pawl = process.env.PAWL || "pawl";

// `pawl hold` prints one JSON event per line and releases the lock when its stdin is closed.
function hold(url, name) {
    const child = spawn(pawl, ["hold", "-u", url, name], { stdio: ["pipe", "pipe", "inherit"] });
    const exited = new Promise((resolve) => child.on("close", resolve));
    return new Promise((resolve, reject) => {
        readline.createInterface({ input: child.stdout }).on("line", (line) => {
            const event = JSON.parse(line);
            if (event.event === "held")
                resolve({ token: event.token, release: () => { child.stdin.end(); return exited; } });
        });
        exited.then((code) => reject(new Error(`${name}: pawl hold exited with ${code}`)));
    });
}

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

async function main([url, n]) {
    if (!n) throw new Error("usage: rate_limited.js LOCKS N");
    for (let i = 1; i <= Number(n); i++) {
        const lock = await hold(url, "api.example.com");
        console.log(`${Date.now()} call ${i} of ${process.pid}`);
        await sleep(100);
        const status = await lock.release();
        if (status !== 0) throw new Error(`pawl hold exited with ${status} during call ${i}`);
    }
}

main(process.argv.slice(2)).catch((error) => { console.error(error.message); process.exit(1); });
