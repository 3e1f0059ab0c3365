package unattendedtest

import (
	"log/slog"
	"slices"
	"testing"

	"missingos/srv/dc/unattended"
)

// WantAlert fails the test unless that work has failed for long enough to raise an alert.
func WantAlert(t testing.TB, log *slog.Logger, kind unattended.Kind, what string) {
	t.Helper()
	all := unattended.Of(log).Failures()
	if !slices.ContainsFunc(all, func(f unattended.Failure) bool { return f.Kind == kind && f.What == what && f.Lasting }) {
		t.Fatalf("the failures are %+v, want a lasting %s: %s", all, kind, what)
	}
}

// WantNone fails the test if the last attempt of any work has failed.
func WantNone(t testing.TB, log *slog.Logger) {
	t.Helper()
	if all := unattended.Of(log).Failures(); len(all) > 0 {
		t.Fatalf("the failures are %+v, want none", all)
	}
}
