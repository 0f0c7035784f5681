package pawl

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
)

// UnknownBackend is the backend of a token that came from elsewhere, such as an HTTP header.
const UnknownBackend = "unknown"

// A Grant is a lock name with its fencing token. It can be sent to another process, which then
// writes on behalf of the holder.
type Grant struct {
	Name  string
	Token int64

	// Backend is the scheme of the lock's URL, or [UnknownBackend]. It is required. A fence that a
	// server's lock has raised refuses the tokens of "file" and "mem".
	Backend string

	shared bool
	sealID int64 // positive in the grants that the option Seal passes, which makes their seals strict
}

// A GrantSource is a [*Lock] or a [Grant].
type GrantSource interface {
	Grants() []Grant
}

// Grants returns g alone.
func (g Grant) Grants() []Grant { return []Grant{g} }

// GrantFromEnv returns the grant of the `pawl run` that has started this process. One optional name
// selects another lock of --also. It fails with [ErrInvalid] if there is no such run or lock, and
// with [ErrNoToken] if the lock has no token.
func GrantFromEnv(name ...string) (Grant, error) {
	if len(name) > 1 {
		return Grant{}, newError(ErrInvalid, "GrantFromEnv takes at most one name")
	}
	if os.Getenv("PAWL_NAME") == "" || os.Getenv("PAWL_BACKEND") == "" {
		return Grant{}, newError(ErrInvalid,
			"PAWL_NAME or PAWL_BACKEND is not set; start this program with pawl run")
	}

	suffix := ""
	for next := 2; len(name) == 1 && os.Getenv("PAWL_NAME"+suffix) != name[0]; next++ {
		suffix = fmt.Sprint("_", next)
		if os.Getenv("PAWL_NAME"+suffix) == "" {
			return Grant{}, named(name[0], newError(ErrInvalid, "pawl run does not hold it; add it with --also"))
		}
	}

	token, err := strconv.ParseInt(os.Getenv("PAWL_TOKEN"+suffix), 10, 64)
	if err != nil {
		return Grant{}, newError(ErrNoToken,
			"PAWL_TOKEN"+suffix+" is not a number; use a lock that has a fencing token")
	}
	grant := Grant{Name: os.Getenv("PAWL_NAME" + suffix), Token: token, Backend: os.Getenv("PAWL_BACKEND")}
	return grant, named(grant.Name, grant.validate())
}

// grantsOf turns a missing lock into one empty grant, which every fence refuses.
func grantsOf(source GrantSource) []Grant {
	if source != nil && source != (*Lock)(nil) {
		if grants := source.Grants(); len(grants) > 0 {
			return grants
		}
	}
	return []Grant{{}}
}

// forEachGrant validates and visits the grants until one fails. It uses the order of their names,
// so that two holders of several names cannot deadlock.
func forEachGrant(source GrantSource, visit func(Grant) error) error {
	grants := slices.Clone(grantsOf(source))
	slices.SortFunc(grants, func(a, b Grant) int { return strings.Compare(a.Name, b.Name) })

	// Two paths of one file have the same grant.
	for _, grant := range slices.Compact(grants) {
		err := grant.validate()
		if err == nil {
			err = visit(grant)
		}
		if err != nil {
			return named(grant.Name, err)
		}
	}
	return nil
}
