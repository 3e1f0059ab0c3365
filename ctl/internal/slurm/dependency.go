package slurm

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"missingos/srv/dc/work"
)

var conditions = map[string]work.Dependency_On{
	"afterok": work.Dependency_SUCCEEDED, "afternotok": work.Dependency_FAILED, "afterany": work.Dependency_ENDED,
}

// parseDependencies reads the value of --dependency.
func parseDependencies(list string) (on map[uint64]work.Dependency_On, singleton bool, _ error) {
	if strings.Contains(list, "?") {
		return nil, false, errors.New("a job can wait for all of several, but not for one of them (?)")
	}
	on = map[uint64]work.Dependency_On{}
	for item := range strings.FieldsFuncSeq(strings.ToLower(list), func(c rune) bool { return c == ',' }) {
		if item == "singleton" {
			singleton = true
			continue
		}
		if item[0] >= '0' && item[0] <= '9' {
			item = "afterany:" + item
		}
		word, ids, _ := strings.Cut(item, ":")
		condition, known := conditions[word]
		if !known {
			return nil, false, fmt.Errorf("%.40s is not supported; use afterok, afternotok, afterany or singleton", word)
		}
		for text := range strings.SplitSeq(ids, ":") {
			id, err := parseJobID(text)
			switch before, twice := on[id.number]; {
			case err != nil:
				return nil, false, err
			case id.indexes != nil || id.step != "":
				return nil, false, partOfJob(text)
			case !twice || before == work.Dependency_ENDED:
				on[id.number] = condition
			case before != condition && condition != work.Dependency_ENDED:
				return nil, false, fmt.Errorf("job %d cannot both succeed and fail", id.number)
			}
		}
	}
	return on, singleton, nil
}

func partOfJob(id string) error {
	return fmt.Errorf("%s is a part of a job or an array; only a whole one can be waited for", id)
}

// dependencies translates the value of --dependency to the entries of the key after.
func (e *Env) dependencies(ctx context.Context, list string) (after []string, singleton bool, _ error) {
	on, singleton, err := parseDependencies(list)
	if err != nil {
		return nil, false, fmt.Errorf("--dependency: %w", err)
	}
	if len(on) == 0 {
		return nil, singleton, nil
	}
	var ids []jobID
	for number := range on {
		ids = append(ids, jobID{number: number})
	}
	jobs, err := e.jobs(ctx, query{ids: ids})
	if err != nil {
		return nil, false, err
	}
	for _, j := range jobs {
		condition, whole := on[j.ID]
		succeeded := j.Phase == work.Word(work.Job_SUCCEEDED)
		switch delete(on, j.ID); {
		case !whole || len(j.namedBy) > 1:
			return nil, false, fmt.Errorf("--dependency: %w", partOfJob(fmt.Sprint(j.namedBy[len(j.namedBy)-1].number)))
		case j.ended() && (condition == work.Dependency_ENDED || succeeded == (condition == work.Dependency_SUCCEEDED)):
		case strings.Contains(j.Dir, "/"):
			return nil, false, dependencyProblem("job %d is a run of %s, and cannot be waited for", j.ID, j.Name)
		default:
			after = append(after, j.Dir+":"+work.Word(condition))
		}
	}
	if len(on) > 0 {
		return nil, false, dependencyProblem("there is no job %d", slices.Min(slices.Collect(maps.Keys(on))))
	}
	return after, singleton, nil
}

func dependencyProblem(format string, args ...any) error {
	return fmt.Errorf("Job dependency problem: "+format, args...)
}
