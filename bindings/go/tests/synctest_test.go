//go:build go1.25

package tests

import (
	"testing"
	"testing/synctest"

	"example.com/pawl"
)

func TestSynctestIsRefused(t *testing.T) {
	outside := open(t, serviceURL(t, "mem"))
	synctest.Test(t, func(t *testing.T) {
		expect(t, errorOf(pawl.Open("mem:")), pawl.ErrUnsupported)
		expect(t, outside.Do(ctx, "a", doNothing), pawl.ErrUnsupported)
		expect(t, pawl.Files{}.Directory(t.TempDir()).Seal(ctx, foreignGrant("a", 1)), pawl.ErrUnsupported)
		expect(t, errorOf(pawl.InstallSQL(pawl.SQLite)), nil)
	})
}
