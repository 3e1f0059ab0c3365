package data

import (
	"errors"
	"testing"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage/command"
)

func TestTheCommandDecidesHowManySubdirectoriesFit(t *testing.T) {
	for _, c := range []struct {
		links uint32
		open  bool
		want  error
	}{
		{file.MaxLinks - 2, false, nil},
		{file.MaxLinks, false, dc.TooManyLinks},
		{file.MaxLinks, true, nil},
		{maxDirLinks, true, dc.TooManyLinks},
	} {
		p := newPatient(t)
		wide := p.mk(file.Root, "wide", file.Dir|0o777)
		p.mk(file.Root, "moved", file.Dir|0o777)
		p.change(wide, func(in *command.DataInode) { in.Nlink = c.links })
		mkdir := &command.DataMake{Parent: uint64(wide), Name: []byte("made"), Mode: file.Dir}
		move := &command.DataRename{
			Parent: uint64(file.Root), Name: []byte("moved"), NewParent: uint64(wide), NewName: []byte("moved"),
		}
		for _, change := range []*command.DataCommand{
			{Format_014: c.open, Op: &command.DataCommand_Make{Make: mkdir}},
			{Format_014: c.open, Op: &command.DataCommand_Rename{Rename: move}},
		} {
			if _, err := p.try(change); !errors.Is(err, c.want) {
				t.Errorf("%v with %d links: got %v, want %v", change, c.links, err, c.want)
			}
		}
	}
}
