package lock

import (
	"fmt"
	"strings"
	"testing"

	"missingos/srv/dc"
	"missingos/storage/command"
)

func TestRenamesCannotMakeAPathTooLongForARow(t *testing.T) {
	m := newMemory()
	for chain := range 5 {
		path := fmt.Sprint(chain)
		for range 15 {
			m.must(t, &command.LockCreate{Path: path, Dir: true, Mode: 0o755})
			path += "/" + strings.Repeat("x", dc.MaxNameBytes)
		}
		switch rename := (&command.LockRename{From: fmt.Sprint(chain - 1), To: path}); {
		case chain == 4:
			m.fails(t, dc.NameTooLong, rename)
		case chain > 0:
			m.must(t, rename)
		}
	}
}
