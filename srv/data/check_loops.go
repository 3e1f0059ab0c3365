package data

import (
	"context"

	"missingos/srv/dc/file"
)

// A climber is a [Groups] that can read the directories above one, in whichever group. client.Data is one.
type climber interface {
	Lineage(ctx context.Context, dir file.Ino) ([][]byte, error)
}

// inLoop tells whether a directory is among its own ancestors. Those cannot be read at one moment, and may be renamed
// meanwhile, so it must be found so again and again.
func (s *Service) inLoop(ctx context.Context, dir file.Ino) (bool, error) {
	groups, ok := s.cfg.Groups.(climber)
	if !ok {
		return false, nil
	}
	for range halvesAsked {
		if back, err := climbsBack(ctx, groups, dir); !back || err != nil {
			return false, err
		}
	}
	return true, nil
}

// climbsBack tells whether the way up from start leads to start.
func climbsBack(ctx context.Context, groups climber, start file.Ino) (bool, error) {
	seen := map[file.Ino]bool{}
	for dir := start; ; {
		rows, err := groups.Lineage(ctx, dir)
		if err != nil {
			return false, err
		}
		above, err := decodeAncestors(dir, rows)
		if err != nil || len(above) == 0 {
			return false, err
		}
		for _, in := range above {
			seen[file.Ino(in.Ino)], dir = true, file.Ino(in.Parent)
			if dir == 0 || dir == file.Root || seen[dir] {
				return dir == start, nil
			}
		}
	}
}
