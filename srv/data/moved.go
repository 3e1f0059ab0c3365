package data

import (
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/machine/data"
)

// announceMoves tells the other nodes of the directories that a rename has moved, for the sake of working directories.
func (s *Service) announceMoves(q *dcpb.DataRenameRequest, moved *dcpb.DataAttr) {
	t := s.leases(dc.GroupID(q.Header.GetGroup()))
	renamer := t.Conn(q.Header.GetHold().GetConnection())
	if moved.GetMode()&file.TypeMask == file.Dir {
		t.AnnounceMove(file.Ino(moved.Ino), renamer)
	}
	if q.Flags&data.RenameExchange == 0 {
		return
	}
	if r, who, err := s.admit("rename", q.Header); err == nil {
		_ = r.Local(func(rd storage.Reader) error { // it is a hint
			in, err := data.Lookup(rd, who, file.Ino(q.Parent), q.Name)
			if err == nil && (in.Mode == 0 || in.Mode&file.TypeMask == file.Dir) { // 0: it is another group's
				t.AnnounceMove(file.Ino(in.Ino), renamer)
			}
			return err
		})
	}
}
