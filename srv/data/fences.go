package data

import (
	"context"

	"golang.org/x/sync/errgroup"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

// AllGroups reaches every data group. client.Data is one.
type AllGroups interface {
	Groups(ctx context.Context, slots bool) ([]*dcpb.DataSpaceReply, error)
	Command(ctx context.Context, group int, command []byte) ([]byte, error)
}

// RaiseFences returns when every data group refuses the tokens below those of fences. That includes a group that is
// added meanwhile, since a slot may move to it. The gate of 0.13 must be open.
func RaiseFences(ctx context.Context, all AllGroups, fences []dc.Fence) error {
	raise := &command.DataRaiseFences{}
	for _, f := range fences {
		raise.Fences = append(raise.Fences, &command.DataFence{Lock: f.Lock, Token: f.Token})
	}
	op := &command.DataCommand_RaiseFences{RaiseFences: raise}
	body := command.Append(nil, &command.DataCommand{Version: data.SpreadVersion, Op: op})
	for told := 0; ; {
		groups, err := all.Groups(ctx, false)
		if err != nil || len(groups) <= told {
			return err
		}
		var calls errgroup.Group
		for ; told < len(groups); told++ {
			group := told
			calls.Go(func() error { _, err := all.Command(ctx, group, body); return err })
		}
		if err := calls.Wait(); err != nil {
			return err
		}
	}
}
