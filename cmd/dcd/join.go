package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/node"
)

const joinTimeout = 60 * time.Second

func initNode(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	f := newFlags("init", stderr)
	f.StringVar(&f.name, "name", "", "the node's name; default: this machine's")
	start, admin := startFlag(f), authFlags(f)
	if err := f.parse(args); err != nil {
		return err
	}
	if err := start.prepare(ctx, f); err != nil {
		return err
	}
	setup := f.setup()
	if err := admin.prepare(&setup); err != nil {
		return err
	}
	id, address, err := setup.Init()
	if err != nil {
		return err
	}
	fmt.Fprintln(stdout, id.Node)
	done := fmt.Sprintf("created cluster %s with node %s (%s) at %s", id.Cluster, id.Node, id.Name, address)
	err = start.finish(ctx, stderr, done, f.dir)
	fmt.Fprint(stderr, admin.advice(f.dir))
	return err
}

func join(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	f := newFlags("join", stderr)
	f.StringVar(&f.name, "name", "", "the node's name; default: this machine's")
	f.StringVar(&f.token, "token", "", "a token that \"dcctl node token\" has made")
	noCallBack := f.Bool("no-call-back", false, "join without the check that the cluster can reach this node")
	start := startFlag(f)
	if err := f.parse(args); err != nil {
		return err
	}
	if f.token == "" {
		return usageError{errors.New(`--token is missing; create one with "dcctl node token" on a node of the cluster`)}
	}
	if err := start.prepare(ctx, f); err != nil {
		return err
	}
	joining, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	setup := f.setup()
	setup.NoCallBack = *noCallBack
	progress := time.AfterFunc(time.Second, func() { tellTerminal(stderr, "waiting for the cluster to answer") })
	id, address, err := setup.Join(joining, f.token)
	progress.Stop()
	if err != nil {
		return err
	}
	fmt.Fprintln(stdout, id.Node)
	done := fmt.Sprintf("node %s (%s) joined cluster %s with the address %s", id.Node, id.Name, id.Cluster, address)
	if id.Certificate().Worker {
		done += ", as a worker"
	}
	return start.finish(ctx, stderr, done, f.dir)
}

func tellTerminal(w io.Writer, line string) {
	if f, ok := w.(*os.File); ok {
		if _, err := unix.IoctlGetTermios(int(f.Fd()), unix.TCGETS); err == nil {
			fmt.Fprintln(f, line)
		}
	}
}

// setup describes the node that the flags ask for.
func (f *flags) setup() node.Setup {
	return node.Setup{Dir: f.dir, Name: f.name, Listen: f.listen, Advertise: f.advertise, Mount: f.mount}
}

func (f *flags) setAdvertise(address string) error {
	if f.advertise = address; address == "" || address == node.AdvertiseAuto {
		return nil
	}
	return node.CheckAddress(address)
}

// peerFlag adds --peer, which may be repeated or hold several addresses with commas between them.
func peerFlag(f *flags) *[]string {
	var peers []string
	f.Func("peer", "host:port of another node, for when addresses have changed", func(list string) error {
		for _, address := range strings.FieldsFunc(list, func(r rune) bool { return r == ',' || r == ' ' }) {
			if err := node.CheckAddress(address); err != nil {
				return err
			}
			peers = append(peers, address)
		}
		return nil
	})
	return &peers
}
