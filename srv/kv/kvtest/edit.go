package kvtest

import (
	"context"

	"missingos/srv/dc"
	"missingos/storage"
)

// editCommand is no encoded command, since a field cannot have the number 0.
const editCommand = "\x00edit"

// editable is a machine that also applies [World.Edit].
type editable struct {
	storage.Machine
	w *World
}

func (m editable) Apply(tx storage.Tx, body []byte) ([]byte, error) {
	if string(body) != editCommand {
		return m.Machine.Apply(tx, body)
	}
	m.w.edit(tx)
	return nil, nil
}

// Edit changes the state of a group as a recovery does, and gives the group a new leader.
func (w *World) Edit(ctx context.Context, id dc.GroupID, edit func(storage.Tx)) error {
	g := w.Groups[id-First]
	w.edit = edit
	_, err := g.Propose(ctx, g.NewID(), []byte(editCommand))
	g.Resign()
	g.Lead()
	return err
}
