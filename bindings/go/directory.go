//go:build linux || darwin

package pawl

// #include <pawl_fence.h>
import "C"

import "context"

var directoryThreads = make(threadLimit, 16)

// Replace replaces the file at path with the content of the file draft, unless the token is stale.
// Readers and a crash see the old content or the new. The draft can be on any file system, and is
// removed after a success. An existing file keeps its mode and ACL.
//
// The fence belongs to the file's directory. For a set of names, pass one of [Lock.Grants]. If ctx
// ends first, the file may still be replaced.
func (f Files) Replace(ctx context.Context, lock TokenSource, draft, path string) error {
	grants := sortedGrants(lock)
	if len(grants) > 1 {
		return newError(ErrInvalid, "one lock name protects a file; pass one of the lock's Grants")
	}

	return f.call(ctx, grants[0], func(a *arguments, g *C.pawl_grant, o *C.pawl_fence_options) error {
		from, to := a.string(draft), a.string(path)
		o.strict = cBool(f.Strict)
		return a.call(func(e *C.pawl_error) C.int { return C.pawl_fenced_replace(from, to, g, o, e) })
	})
}

// Seal raises the fence of an existing directory for each name of the lock, so that earlier holders
// are refused from now on. Call it before reading a file that will be replaced.
func (f Files) Seal(ctx context.Context, lock TokenSource, directory string) error {
	for _, grant := range sortedGrants(lock) {
		err := f.call(ctx, grant, func(a *arguments, g *C.pawl_grant, o *C.pawl_fence_options) error {
			path := a.string(directory)
			return a.call(func(e *C.pawl_error) C.int { return C.pawl_seal_directory(path, g, o, e) })
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (f Files) call(
	ctx context.Context, grant Grant, run func(*arguments, *C.pawl_grant, *C.pawl_fence_options) error,
) error {
	return named(grant.Name, directoryThreads.run(ctx, func() error {
		var args arguments
		native := C.pawl_grant{size: C.sizeof_pawl_grant, lock: args.string(grant.Name),
			token: C.int64_t(grant.Token), service: args.optionalString(grant.Service)}
		options := C.pawl_fence_options{size: C.sizeof_pawl_fence_options,
			wait_ms: timeLeft(ctx, 10000), writer: args.optionalString(f.Writer)}
		return run(&args, &native, &options)
	}))
}
