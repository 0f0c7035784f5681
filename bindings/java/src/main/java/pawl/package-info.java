/**
 * Distributed locks with fencing tokens. Start with {@link pawl.Client}.
 *
 * <p>All classes are thread-safe. Arguments must not be null unless stated otherwise. Names have 1
 * to 512 bytes of UTF-8 and contain no NUL. Durations are rounded up to milliseconds.
 *
 * <p>An invalid argument causes an {@link IllegalArgumentException}, and a feature that the backend
 * lacks causes an {@link UnsupportedOperationException}. Any request to a service can throw {@link
 * pawl.UnreachableException}, {@link pawl.DeniedException} or {@link pawl.UnsafeException}.
 */
package pawl;
