package ctl

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"missingos/srv/dc/work"
	"missingos/srv/proc"
)

// A programRow is a line of `job ps --programs`.
type programRow struct {
	Task int `json:"task"`
	work.ProgramStatus
}

func (e *Env) printPrograms(dir string) error {
	rows, err := readPrograms(dir)
	if err != nil {
		return err
	}
	t := &table{columns: strings.Fields("task name kind state pid restarts ready reason")}
	for _, r := range rows {
		if e.JSON {
			err = cmp.Or(err, json.NewEncoder(e.Stdout).Encode(r))
		}
		pid := "-"
		if r.PID != 0 {
			pid = fmt.Sprint(r.PID)
		}
		t.rows = append(t.rows, []string{
			strconv.Itoa(r.Task), r.Name, r.Kind, r.State, pid, fmt.Sprint(r.Restarts), fmt.Sprint(r.Ready),
			cmp.Or(proc.Escape(r.Reason), "-"),
		})
	}
	if e.JSON {
		return err
	}
	return t.print(e.Stdout, false)
}

func readPrograms(dir string) (rows []programRow, _ error) {
	tasks, err := os.ReadDir(dir + "/tasks")
	if err != nil {
		return nil, err
	}
	for _, task := range tasks {
		index, err := strconv.Atoi(task.Name())
		if err != nil {
			continue
		}
		var status struct{ Program []work.ProgramStatus }
		if err := readStatus(dir+"/tasks/"+task.Name()+"/status", &status); err != nil && !os.IsNotExist(err) {
			return nil, err
		}
		for _, p := range status.Program {
			rows = append(rows, programRow{index, p})
		}
	}
	slices.SortStableFunc(rows, func(a, b programRow) int { return cmp.Compare(a.Task, b.Task) })
	return rows, nil
}
