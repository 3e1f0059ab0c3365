package nodefs

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/floating"
)

// Addresses are the cluster's floating addresses. The methods take the words of a command as they were written.
type Addresses interface {
	List(ctx context.Context) ([]floating.Status, error)
	Add(ctx context.Context, address, service string) error
	Remove(ctx context.Context, ip string) error
	Move(ctx context.Context, ip, node string) error
}

// NewWithAddresses is [New] with the directory .dc, which has the floating addresses.
func NewWithAddresses(c Cluster, a Addresses) synth.Dir {
	const base = key + "/.dc"
	show := func(name string, format func([]floating.Status) ([]byte, error)) synth.Named {
		return synth.Named{Name: name, Node: synth.Value(base+"/"+name, synth.ValueSpec{Read: listed(a, format)})}
	}
	ctl := synth.Ctl(base+"/ctl", synth.CtlSpec{
		Attr: synth.Attr{Mode: ctlMode}, AdminPath: base + "/ctl", Commands: addressCommands(a),
		Settings: listed(a, addressSettings),
		// The beginning of a line would name another address, or leave out its service.
		WholeLines: true,
	})
	return &room{cluster: c, control: synth.Static(base,
		show("addresses", addressTable), show("addresses.json", addressJSON), synth.Named{Name: "ctl", Node: ctl})}
}

func listed(a Addresses, format func([]floating.Status) ([]byte, error)) func(context.Context) ([]byte, error) {
	return func(ctx context.Context) ([]byte, error) {
		all, err := a.List(ctx)
		if err != nil {
			return nil, err
		}
		return format(all)
	}
}

func addressCommands(a Addresses) []synth.Command {
	const addUsage, removeUsage, moveUsage = "IP/BITS [service NAME]", "IP", "IP NODE"
	expected := func(usage string) error { return dc.Errorf(dc.Invalid, "", "", "expected %s", usage) }
	return []synth.Command{
		{Name: "add-address", Usage: addUsage, Do: func(ctx context.Context, args []string) error {
			switch {
			case len(args) == 1:
				return a.Add(ctx, args[0], "")
			case len(args) == 3 && args[1] == "service":
				return a.Add(ctx, args[0], args[2])
			}
			return expected(addUsage)
		}},
		{Name: "rm-address", Usage: removeUsage, Do: func(ctx context.Context, args []string) error {
			if len(args) != 1 {
				return expected(removeUsage)
			}
			return a.Remove(ctx, args[0])
		}},
		{Name: "move-address", Usage: moveUsage, Do: func(ctx context.Context, args []string) error {
			if len(args) != 2 {
				return expected(moveUsage)
			}
			return a.Move(ctx, args[0], args[1])
		}},
	}
}

func addressTable(all []floating.Status) ([]byte, error) {
	text := bytes.NewBufferString("# address service state node problem\n")
	for _, s := range all {
		fmt.Fprintf(text, "%s %s %s %s %s\n",
			s.Address, cmp.Or(s.Service, "-"), s.State, cmp.Or(s.Node, "-"), cmp.Or(s.Problem, "-"))
	}
	return text.Bytes(), nil
}

func addressJSON(all []floating.Status) ([]byte, error) {
	text, err := json.Marshal(all)
	return append(text, '\n'), err
}

// addressSettings is what can be written back.
func addressSettings(all []floating.Status) ([]byte, error) {
	var text bytes.Buffer
	for _, s := range all {
		switch {
		case s.State == floating.Removing:
		case s.Service == "":
			fmt.Fprintf(&text, "add-address %s\n", s.Address)
		default:
			fmt.Fprintf(&text, "add-address %s service %s\n", s.Address, s.Service)
		}
	}
	return text.Bytes(), nil
}
