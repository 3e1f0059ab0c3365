package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"
)

// bulkByShell moves a million rows of 100 bytes through the control files of a table, with cat.
func bulkByShell(ctx context.Context, b *bench) error {
	const rows = 1_000_000
	table := filepath.Join(b.cluster.Mount(1), "kv", fmt.Sprint("bulk", os.Getpid()))
	for _, step := range [][2]string{
		{"", `mkdir $T $T.j $T.r; seq -f $'%020.0f\t'$(printf %080d 0) $N > tsv; shuf tsv > shuffled`},
		{".dc/load, TSV in order", `cat tsv > $T/.dc/load`},
		{".dc/scan, JSON", `exec 3<> $T/.dc/scan; echo format=json >&3; cat <&3 > json; [ $(wc -l < json) = $N ]`},
		{".dc/load, JSON in order", `cat json > $T.j/.dc/load`},
		{".dc/load, TSV shuffled", `cat shuffled > $T.r/.dc/load`},
		{"ls -U", `[ $(ls -U $T | wc -l) = $N ]`},
		{"", `for t in $T $T.j $T.r; do echo drop > $t/.dc/ctl; done`},
	} {
		cmd, began := exec.CommandContext(ctx, "bash", "-ec", step[1]), time.Now()
		cmd.Dir, cmd.Stderr, cmd.Env = b.tmp, os.Stderr, append(os.Environ(), "T="+table, fmt.Sprint("N=", rows))
		if err := cmd.Run(); err != nil {
			return fmt.Errorf("%s: %w", step[1], err)
		}
		if u, _ := b.usage(); step[0] != "" {
			b.table.figure("bulk", step[0], fmt.Sprintf("%.0f", rows/time.Since(began).Seconds()), fmt.Sprintf("then %d MiB (RSS) in all nodes", u.rss>>20))
		}
	}
	return nil
}
