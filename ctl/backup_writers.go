package ctl

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"runtime/debug"

	"google.golang.org/protobuf/encoding/protodelim"
	"google.golang.org/protobuf/proto"

	"missingos/srv/backup"
	"missingos/srv/backup/store"
	"missingos/srv/cut/cutpb"
	"missingos/srv/dc"
)

const writersHelp = "From 4 GiB of new file content, up to 32 full members that reach DEST write it in parallel, " +
	"unless --rate is below 256M. They are given the keys for S3. If one fails, the others do its work."

// findWriters returns a pack writer for each member that is up. The cut must have been taken.
func (s *backupSource) findWriters(ctx context.Context, dest store.Store) (writers []backup.PackWriter, err error) {
	if s.tree != nil { // its blocks are not those of the cluster
		return nil, nil
	}
	to := &cutpb.Destination{Name: dest.String(), Uid: uint32(os.Geteuid()), Credentials: s.options.credentials}
	if _, isDir := dest.(store.Dir); !isDir && s.options.schedule == nil {
		if to.Credentials, err = store.Variables(s.env.Getenv); err != nil {
			return nil, err
		}
	}
	members, err := s.cut.Writers(ctx)
	for _, m := range members {
		write := func(ctx context.Context, share *cutpb.Share) (*cutpb.StoredShare, error) {
			return s.cut.WritePacks(ctx, m, to, share)
		}
		writers = append(writers, backup.PackWriter{Name: m.Name, Store: write})
	}
	return writers, err
}

func writePacksCommand() *Command {
	return &Command{
		Noun: "backup", Verb: "write-packs", Short: "write a part of a large backup (run by the daemon)",
		Long: "The daemons run this for `dcctl backup create` and for the schedule, and give it a request and blocks " +
			"on standard input. It is safe to kill: another node then writes its part.",
		Example: "pgrep -af 'dcctl backup write-packs'",
		Run:     abandonable(runWritePacks),
	}
}

func runWritePacks(ctx context.Context, env *Env, _ any, args []string) error {
	if len(args) > 0 {
		return usagef("backup write-packs takes no arguments")
	}
	defer debug.SetGCPercent(debug.SetGCPercent(backup.GCPercent))
	in, messages := bufio.NewReader(env.Stdin), protodelim.UnmarshalOptions{MaxSize: dc.MaxBlockBytes + dc.MiB}
	req := new(cutpb.WritePacksRequest)
	if messages.UnmarshalFrom(in, req) != nil || req.Destination == nil {
		return usagef("standard input has no request of a daemon; to make a backup, run `dcctl backup create`")
	}
	dest, err := store.Open(req.Destination.Name, func(name string) string { return req.Destination.Credentials[name] })
	if err != nil {
		return err
	}
	if _, isDir := dest.(store.Dir); isDir && int(req.Destination.Uid) != os.Geteuid() {
		return fmt.Errorf("the daemon runs as uid %d, whose files the backup's uid %d might not be able to read",
			os.Geteuid(), req.Destination.Uid)
	}
	stored, err := backup.StoreShare(ctx, dest, req.Share, func() ([]byte, error) {
		block := new(cutpb.ReadBlockReply)
		err := messages.UnmarshalFrom(in, block)
		return block.Data, err
	})
	if err != nil {
		return err
	}
	answer, err := proto.Marshal(stored)
	if err == nil {
		_, err = env.Stdout.Write(answer)
	}
	return err
}
