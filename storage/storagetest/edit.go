package storagetest

import "missingos/storage"

// editable is a machine that runs edit, while that is set, instead of a command.
type editable struct {
	storage.Machine
	edit func(storage.Tx)
}

func (m *editable) Apply(tx storage.Tx, body []byte) ([]byte, error) {
	if m.edit == nil {
		return m.Machine.Apply(tx, body)
	}
	m.edit(tx)
	return nil, nil
}

// Edit changes the state in an entry of its own. Nothing else may be applied meanwhile.
func (r *Run) Edit(edit func(storage.Tx)) {
	r.machine.edit = edit
	defer func() { r.machine.edit = nil }()
	_, _ = r.Apply(nil) // an edit has no error
}

// Copy gives a reader of the rows as they are now, which later entries do not change.
func (r *Run) Copy() storage.Reader {
	copied := New(nil)
	copied.Edit(func(tx storage.Tx) {
		_ = r.View(func(rows storage.Reader) error {
			for k, v := range rows.Scan(storage.Span{}) {
				tx.Set(k, v)
			}
			return nil
		})
	})
	var reader storage.Reader
	_ = copied.View(func(rows storage.Reader) error { reader = rows; return nil }) // nothing writes to it any more
	return reader
}
