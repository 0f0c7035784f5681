/**
 * Simulates faults on the `mem:` backend, for an application's tests. A fault affects all clients
 * with the same URL. Other backends get an UnsupportedError.
 * @module pawl-lock/testing
 */
import type { Client } from './index.js';

/**
 * Makes every holder of `name` lose it. The signals of this client's holders abort during the call.
 * @throws {InvalidArgumentError} Nobody holds `name`.
 */
export function lose(client: Client, name: string): void;

/** Starts or ends an outage of the service. */
export function setReachable(client: Client, reachable: boolean): void;
