package sqlmap

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const settingsFile = objects + "/settings.txt"

var settingRecord = regexp.MustCompile(`(?m)^(\S+)\n  lifetime: (.+)\n  value: .`)

// lifetimes returns the lifetime of each setting that settingsFile describes.
func lifetimes(t *testing.T) map[string]string {
	t.Helper()
	all := map[string]string{}
	for _, record := range settingRecord.FindAllStringSubmatch(read(t, settingsFile), -1) {
		if all[record[1]] != "" {
			t.Errorf("%s lists %s twice", settingsFile, record[1])
		}
		all[record[1]] = record[2]
	}
	return all
}

// usersOfSettings returns the sorted functions and directories that use each setting, by the verb of their access.
func usersOfSettings(t *testing.T) map[string]map[string][]string {
	t.Helper()
	s := readSQL(t)
	s.addGo(t)
	users := map[string]map[string][]string{}
	for a := range s.accesses {
		if users[a.setting] == nil {
			users[a.setting] = map[string][]string{}
		}
		users[a.setting][a.verb] = append(users[a.setting][a.verb], a.user)
		slices.Sort(users[a.setting][a.verb])
	}
	return users
}

func TestEachSettingIsDescribedAndRead(t *testing.T) {
	described, users := lifetimes(t), usersOfSettings(t)
	for _, setting := range slices.Sorted(maps.Keys(users)) {
		by := users[setting]
		if *printing {
			fmt.Printf("%s\n  written by %v\n  read by %v\n  used in %v\n", setting, by["writes"], by["reads"], by["uses"])
		}
		if described[setting] == "" {
			t.Errorf("%s lacks the lifetime and value of %s (%v): add them, or add the name to otherNames if it is not a setting", settingsFile, setting, by)
		}
		if by["reads"] == nil && by["uses"] == nil {
			t.Errorf("nothing reads %s, which %v write", setting, by["writes"])
		}
	}
	for setting := range described {
		if users[setting] == nil {
			t.Errorf("%s lists %s, which the source does not use", settingsFile, setting)
		}
	}
}

func TestNotesAreThoseThatCommandsSetAside(t *testing.T) {
	listed := lifetimes(t)
	maps.DeleteFunc(listed, func(_, lifetime string) bool { return lifetime != "one command" })
	noteNames := regexp.MustCompile(`FUNCTION quorate\.note_names\(\) RETURNS[^;]*'\{([^}]*)\}'`)
	notes := strings.Split(strings.Join(captures(noteNames, read(t, objects+"/event_triggers.sql")), ","), ",")
	slices.Sort(notes)
	if names := slices.Sorted(maps.Keys(listed)); !slices.Equal(names, notes) {
		t.Errorf("%s has the notes\n%v\nbut quorate.note_names has\n%v", settingsFile, names, notes)
	}
}
