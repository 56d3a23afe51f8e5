package queue

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"quorate/test/skip"
)

func TestShareHasTheChildrenOfItsCommand(t *testing.T) {
	share, err := NewShare(Job{Tests: demandingTests[:1]})
	if err != nil {
		skip.Because(t, skip.NoKernelOption, "%v", err)
	}
	command := share.Within("sh", "-c", "cat /proc/self/cgroup; true")
	groups, err := exec.Command(command[0], command[1:]...).Output()
	if group := cpuGroup.FindSubmatch(groups); err != nil || group == nil || !strings.HasSuffix(string(group[1]), "/"+filepath.Base(share.dir)) {
		t.Errorf("a child is not in %s: %v\n%s", share.dir, err, groups)
	}
	if err := share.Remove(); err != nil {
		t.Error(err)
	}
}
