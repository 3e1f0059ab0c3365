package jobspec

import (
	"strings"
	"testing"
	"time"
)

func TestWeekdays(t *testing.T) {
	saturday := time.Date(2026, 1, 3, 12, 0, 0, 0, time.UTC)
	for field, want := range map[string]string{
		"7": "Sun", "0": "Sun", "1-7": "Sun Mon Tue Wed Thu Fri Sat", "0-7": "Sun Mon Tue Wed Thu Fri Sat",
		"6-7": "Sun Sat", "SAT-SUN": "Sun Sat", "Fri-mon": "Sun Mon Fri Sat", "1,7": "Sun Mon",
		"1-7/2": "Sun Mon Wed Fri", "Tuesday,thursday": "Tue Thu", "mon-fri/2": "Mon Wed Fri", "*/3": "Sun Wed Sat",
	} {
		s := Spec{Schedule: "0 9 * * " + field}
		var days []string
		for at := s.Next(saturday); !at.IsZero() && at.Before(saturday.AddDate(0, 0, 7)); at = s.Next(at) {
			days = append(days, at.Format("Mon"))
		}
		if got := strings.Join(days, " "); got != want {
			t.Errorf("%s: got %q, want %q", field, got, want)
		}
	}
	for _, bad := range []string{"0 9 * * 8", "0 9 * * 1-7/0", "0 9 * *", "TZ=UTC", "TZ=Mars @daily", "@every 1M"} {
		if checkSchedule(bad) == nil {
			t.Errorf("%q is accepted", bad)
		}
	}
}

func TestRunsAroundChangesOfTheClock(t *testing.T) {
	const berlin, layout = "CRON_TZ=Europe/Berlin ", "2006-01-02T15:04"
	for _, tt := range []struct{ name, schedule, times string }{ // in UTC; the first is the start
		{"in the gap", berlin + "30 2 * * *", "2026-03-28T12:00 2026-03-29T01:00 2026-03-30T00:30"},
		{"once a year, in the gap", berlin + "30 2 29 March *", "2025-12-01T00:00 2026-03-29T01:00 2027-03-29T00:30"},
		{
			"several in the gap", berlin + "0,30 2,3 * * *",
			"2026-03-28T12:00 2026-03-29T01:00 2026-03-29T01:30 2026-03-30T00:00",
		},
		{"repeated", berlin + "30 2 * * *", "2026-10-24T12:00 2026-10-25T00:30 2026-10-26T01:30"},
		{"from within the repeat", berlin + "30 2 * * *", "2026-10-25T01:10 2026-10-26T01:30"},
		{"just after the repeat", berlin + "0 2,3 * * *", "2026-10-24T12:00 2026-10-25T00:00 2026-10-25T02:00"},
		{
			"hourly in autumn", berlin + "30 * * * *",
			"2026-10-25T00:00 2026-10-25T00:30 2026-10-25T01:30 2026-10-25T02:30",
		},
		{"hourly in spring", berlin + "30 * * * *", "2026-03-29T00:00 2026-03-29T00:30 2026-03-29T01:30"},
		{"no midnight", "TZ=Africa/Cairo @DAILY", "2026-04-23T12:00 2026-04-23T22:00 2026-04-24T21:00"},
		{"a day without midnight", "TZ=Africa/Cairo\t0 9 24 4 *", "2026-01-01T00:00 2026-04-24T06:00"},
		{"half an hour", "TZ=Australia/Lord_Howe 15 2 * * *", "2026-10-03T00:00 2026-10-03T15:30 2026-10-04T15:15"},
		{"a skipped day", "TZ=Pacific/Apia 0 12 30 12 *", "2011-12-01T00:00 2011-12-30T10:00"},
		{"the end of a leap year", berlin + "0 12 * * *", "2040-12-30T12:00 2040-12-31T11:00 2041-01-01T11:00"},
		{"an interval", berlin + "@every 1d", "2026-03-28T12:00 2026-03-29T12:00"},
		{"no zone", "@weekly", "2026-01-01T00:00 2026-01-04T00:00"},
	} {
		s, times := Spec{Schedule: tt.schedule}, strings.Fields(tt.times)
		at, _ := time.Parse(layout, times[0])
		for _, want := range times[1:] {
			if at = s.Next(at.Add(123 * time.Millisecond)); at.UTC().Format(layout) != want {
				t.Errorf("%s: got %v, want %s", tt.name, at, want)
			}
		}
	}
}

func TestADailyJobRunsOnceEveryDay(t *testing.T) {
	start := time.Date(2027, 1, 15, 0, 0, 0, 0, time.UTC)
	zones := []string{"America/New_York", "America/Santiago", "America/Havana", "Europe/Dublin", "Asia/Beirut"}
	for _, zone := range zones {
		for _, clock := range []string{"0 0", "30 0", "30 1", "0 2", "59 23"} {
			s := Spec{Schedule: "CRON_TZ=" + zone + " " + clock + " * * *"}
			for at, day := s.Next(start), 0; day < 365; day++ {
				next := s.Next(at)
				if apart := next.Sub(at); apart < 23*time.Hour || apart > 25*time.Hour {
					t.Fatalf("%s: after %v comes %v", s.Schedule, at, next)
				}
				at = next
			}
		}
	}
}
