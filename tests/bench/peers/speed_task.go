package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

// rowReaderVariable makes this program read the rows of the table in its argument, for the time that it holds.
const rowReaderVariable = "DC_BENCH_ROWS"

// readRowsInTasks has the goroutines of one task read rows, without and with polls. The task's node does not lead.
func readRowsInTasks(ctx context.Context, v build, c *comparison) error {
	table, err := v.makeRows(ctx, manyRows)
	if err != nil {
		return err
	}
	add := func(name, keys string) {
		c.add(name, func() ([]float64, error) {
			job := "rows-" + newName()
			out, err := runJob(v.cluster().Mount(1), job, fmt.Sprintf(
				"cpu: 1\nmemory: 1G\nconstraints: [node == n%d]\nenv: {%s: %s}\ncommand: [/dc/data/reader, /dc/%s]\n%s",
				v.follower(), rowReaderVariable, v.time, table, keys))
			if err != nil {
				return nil, fmt.Errorf("%w: %s", err, out)
			}
			rate, err := strconv.ParseFloat(strings.TrimSpace(string(out)), 64)
			return []float64{rate}, err
		})
	}
	if v.name != baselineName { // 0.15 does not know the key
		add(v.name+", poll: false", "poll: false\n")
	}
	add(v.name, "")
	return v.shell(ctx, `install -m 755 "/proc/$PPID/exe" "$DC_MOUNT/data/reader"`)
}

// runRowReader prints the rate of the second of two rounds. The leases on the table grow in the first.
func runRowReader(duration, table string) error {
	each, err := time.ParseDuration(duration)
	if err != nil {
		return err
	}
	var next atomic.Int64
	read := func(int64) error { return getFile(table + "/" + rowName(int(next.Add(1))%manyRows)) }
	_, _, warmUpErr := (&bench{time: time.Second}).repeat(rowCallers, read)
	_, rate, err := (&bench{time: each}).repeat(rowCallers, read)
	fmt.Println(rate)
	return errors.Join(warmUpErr, err)
}
