package main

import (
	"context"
	"fmt"
	"os"
)

// etcdProtocol runs the sections put, get, lock and watch with etcd's client on both sides, each at its leader.
func etcdProtocol(ctx context.Context, b *bench) error {
	if os.Geteuid() != 0 {
		fmt.Println("etcd-protocol: left out, for want of root")
		return nil
	}
	ours := b.stores[0].(*missing)
	endpoints, stop, err := ours.listen(ctx, "etcd")
	if err != nil {
		return err
	}
	defer stop()
	through := *b
	through.stores[0] = etcdListener{ours, endpoints}
	fmt.Println("through etcd's protocol:")
	for _, run := range []func(context.Context, *bench) error{puts, gets, locks, watches} {
		if err := run(ctx, &through); err != nil {
			return err
		}
	}
	return nil
}

// An etcdListener is our cluster for etcd's client.
type etcdListener struct {
	*missing
	endpoints []string
}

func (l etcdListener) dial(ctx context.Context, _ bool) (caller, error) {
	n, err := l.leader(ctx)
	if err != nil {
		return nil, err
	}
	c, err := new(etcd).client(l.endpoints[n-1])
	return &etcdCaller{c: c}, err
}
