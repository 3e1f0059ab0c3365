package dcpb

import "missingos/srv/dc/file"

// NewDataDiscard converts d for a request. It returns nil for the zero value.
func NewDataDiscard(d file.Discard) *DataDiscard {
	if d == (file.Discard{}) {
		return nil
	}
	return &DataDiscard{
		Tree: uint64(d.Tree), Trash: uint64(d.Trash), Remover: d.Remover, Final: d.Final, Restoring: d.Restoring,
	}
}

// Discard is the reverse of [NewDataDiscard].
func (m *DataDiscard) Discard() file.Discard {
	return file.Discard{
		Tree: file.Ino(m.GetTree()), Trash: file.Ino(m.GetTrash()), Remover: m.GetRemover(), Final: m.GetFinal(),
		Restoring: m.GetRestoring(),
	}
}
