package authfs

import (
	"cmp"
	"context"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"strings"
	"time"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/account"
)

// Protocols tells about the foreign protocols, for the caller of ctx.
type Protocols interface {
	Protocol(ctx context.Context, name string) (account.Protocol, error)
	Passwords(ctx context.Context, name string) ([]account.Password, error)
	// Status asks all full members.
	Status(ctx context.Context, name string) (account.ProtocolStatus, error)
}

func (t *tree) protocolsDir() synth.Dir {
	var children []synth.Named
	for name := range account.Protocols {
		children = append(children, synth.Named{Name: name, Node: protocolFiles{t, name}.dir()})
	}
	return synth.Static("auth/protocols", children...)
}

// protocolFiles makes the directory of one protocol.
type protocolFiles struct {
	t    *tree
	name string
}

func (f protocolFiles) dir() synth.Dir {
	path := account.ProtocolsDir + f.name
	key, ctl := "auth/"+path, path+"/ctl"
	// Neither the policy nor a slow member may make stat(2) fail or wait, so these files have no size.
	unsized := func(name string, read func(context.Context) ([]byte, error)) synth.Named {
		spec := synth.ValueSpec{Read: read, Size: func(context.Context) (int64, error) { return 0, nil }}
		return synth.Named{Name: name, Node: synth.Value(key+"/"+name, spec)}
	}
	keys := unsized("keys", f.keys)
	keys.Node = adminFile{keys.Node.(synth.File), f.t.Cache}
	return synth.Static(key,
		synth.Named{Name: "ca.pem", Node: synth.Value(key+"/ca.pem", synth.ValueSpec{
			Read: f.authority,
			Size: func(ctx context.Context) (int64, error) {
				text, _ := f.authority(ctx)
				return int64(len(text)), nil
			},
		})},
		synth.Named{Name: "ctl", Node: synth.Ctl("auth/"+ctl, synth.CtlSpec{
			Commands: []synth.Command{
				f.t.command(ctl, "start", account.ListenUsage),
				f.t.command(ctl, "stop", ""),
				f.t.command(ctl, "key", "USER HASH"),
				f.t.command(ctl, "revoke", "KEY|USER"),
			},
			Settings: f.settings, WholeLines: true,
		})},
		keys, unsized("status", f.status), unsized("status.json", f.statusJSON),
	)
}

// An adminFile is opened only by those who administer its path. Its mode lets the kernel pass everybody.
type adminFile struct {
	synth.File
	cache Cache
}

func (f adminFile) Open(ctx context.Context, flags uint32) (synth.Handle, error) {
	if err := f.cache.Authorize(caller(ctx), dc.VerbAdmin, f.Key()); err != nil {
		return nil, err
	}
	return f.File.Open(ctx, flags)
}

// authority is empty until the protocol has been started with TLS.
func (f protocolFiles) authority(ctx context.Context) ([]byte, error) {
	p, err := f.t.Protocols.Protocol(ctx, f.name)
	if err != nil || len(p.Authority) == 0 {
		return nil, err
	}
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: p.Authority}), nil
}

func (f protocolFiles) settings(ctx context.Context) ([]byte, error) {
	p, err := f.t.Protocols.Protocol(ctx, f.name)
	if !p.On {
		return []byte("stop\n"), err
	}
	return fmt.Appendln(nil, "start", strings.Join(p.Words(), " ")), err
}

func (f protocolFiles) keys(ctx context.Context) ([]byte, error) {
	list, err := f.t.Protocols.Passwords(ctx, f.name)
	text := []byte("# key user created state\n")
	for _, p := range list {
		text = fmt.Appendln(text, p.ID, p.User, p.Created.Format(time.RFC3339), cmp.Or(p.Problem, "ok"))
	}
	return text, err
}

func (f protocolFiles) status(ctx context.Context) ([]byte, error) {
	s, err := f.t.Protocols.Status(ctx, f.name)
	text := []byte("# node state endpoint problem\n")
	for _, l := range s.Nodes {
		text = fmt.Appendln(text, l.Node, l.State, cmp.Or(l.Endpoint, "-"), cmp.Or(l.Problem, "-"))
	}
	return text, err
}

func (f protocolFiles) statusJSON(ctx context.Context) ([]byte, error) {
	s, err := f.t.Protocols.Status(ctx, f.name)
	if err != nil {
		return nil, err
	}
	text, err := json.Marshal(s)
	return append(text, '\n'), err
}
