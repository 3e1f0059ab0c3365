package rpc

import (
	"strings"
	"testing"

	"missingos/srv/dc"
)

func TestAnErrorAboutANameThatIsNotUTF8KeepsItsKind(t *testing.T) {
	sent := dc.Errorf(dc.NotFound, "look\xff", "caf\xe9.txt", "there is no %s", "caf\xe9.txt")
	got := FromStatus(decodeStatus(encodeStatus(ToStatus(sent))))
	if dc.KindOf(got) != dc.NotFound || !strings.Contains(got.Error(), "there is no caf") {
		t.Errorf("got %v, want %q", got, sent)
	}
}
