package ctl

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

const (
	defaultDir      = "/var/lib/dc"
	defaultLocalDir = ".dc-local"
	socketName      = "dcd.sock"
	adminTimeout    = 20 * time.Second
)

// withAdmin calls f with an admin client of the first node that answers.
func (e *Env) withAdmin(ctx context.Context, f func(ctx context.Context, c dcpb.AdminClient) error) error {
	return e.withConn(ctx, func(ctx context.Context, cc *grpc.ClientConn) error { return f(ctx, dcpb.NewAdminClient(cc)) })
}

// withConn calls f with a connection to the admin socket of the first node that answers.
func (e *Env) withConn(ctx context.Context, f func(ctx context.Context, cc *grpc.ClientConn) error) error {
	sockets, err := e.awaitSockets(ctx)
	if err != nil {
		return err
	}
	if _, own := ctx.Deadline(); !own {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, adminTimeout)
		defer cancel()
	}
	var last error
	for _, s := range sockets {
		if err := probe(ctx, s); err != nil {
			last = err
			continue
		}
		cc, err := dialAdmin(s)
		if err != nil {
			return err
		}
		defer cc.Close()
		return rpc.FromStatus(f(ctx, cc))
	}
	return fmt.Errorf("no node answers: %w", last)
}

// probe asks one socket for its status with a short limit, so that a paused or dead daemon does not stand in the way of a live one.
func probe(ctx context.Context, socket string) error {
	cc, err := dialAdmin(socket)
	if err != nil {
		return err
	}
	defer cc.Close()
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	_, err = dcpb.NewAdminClient(cc).Status(ctx, &dcpb.AdminStatusRequest{Header: &dcpb.Header{}})
	if err != nil {
		return fmt.Errorf("%s: %w", socket, err)
	}
	return nil
}

func dialAdmin(socket string) (*grpc.ClientConn, error) {
	abs, err := filepath.Abs(socket)
	if err != nil {
		return nil, err
	}
	options := append(rpc.PlainErrors(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	return grpc.NewClient("unix://"+abs, options...)
}

// mount finds where /dc is: the flag, what a node says, or /dc.
func (e *Env) mount() (string, error) {
	if e.Mount != "" {
		return filepath.Clean(e.Mount), e.awaitMount(e.Mount)
	}
	if e.Dir == "" {
		if _, err := os.Stat("/dc/.dc"); err == nil && !starting(defaultDir) {
			return "/dc", nil
		}
	}
	var mount string
	err := e.withAdmin(context.Background(), func(ctx context.Context, c dcpb.AdminClient) error {
		st, err := c.Status(ctx, &dcpb.AdminStatusRequest{Header: &dcpb.Header{}})
		mount = st.GetMount()
		return err
	})
	if err != nil {
		return "", err
	}
	if mount == "" {
		return "", fmt.Errorf("this node runs without a mount; name another node's mount with --mount")
	}
	return mount, nil
}
