package site

import (
	"regexp"
	"strconv"
	"strings"

	"quorate/sidecar/host/fixes"
)

var (
	// unitCommand matches systemctl or journalctl with the units of the sidecar and of PostgreSQL.
	unitCommand = regexp.MustCompile(`\b(?:systemctl [a-z-]+(?: --[a-z]+)*|journalctl -u)(?: (?:quorate|postgresql)(?:[@.-][\w-]+)?\b)+`)
	// usualFile matches only the files that fixes name. Any other path in a text is a fact, and stays.
	usualFile = regexp.MustCompile(`(^|[^\w/.-])/etc/quorate/(region\.yaml|ca\.crt|\*\.crt)`)
	// sidecarCommand matches a command of the program quorate that concerns one site.
	sidecarCommand = regexp.MustCompile(`\b(quorate (?:check|init|install|join|run|uninstall))\b( --instance\b| --config /etc/quorate/region\.yaml)?`)
	// localPsql matches psql where it would reach the server at the default port.
	localPsql = regexp.MustCompile(`(^|[^\w-])psql (-[cdh] )`)
	// operatorCommand matches a command of paxosctl that asks a cluster.
	operatorCommand = regexp.MustCompile(`\bpaxosctl (backup|cluster|console|doctor|history|leader|log|member|recover|replay|shard|slot|status|trace|verify)\b`)
)

// Rewrite returns a text with its commands and files as they are at this site. It leaves the commands of paxosctl to
// that program, which knows how the operator reaches the cluster.
func (s Site) Rewrite(text string) string {
	if s.Pod != "" {
		return fixes.Replace(text, s.inPod)
	}
	if s.Instance == "" {
		return text
	}
	text = unitCommand.ReplaceAllStringFunc(text, func(command string) string {
		words := strings.Fields(command)
		for i, word := range words {
			switch word {
			case "quorate":
				words[i] = s.Unit()
			case "postgresql": // on Debian, that unit stands for all servers of the machine
				words[i] = "postgresql@VERSION-CLUSTER"
			}
		}
		return strings.Join(words, " ")
	})
	text = sidecarCommand.ReplaceAllStringFunc(text, func(command string) string {
		if strings.HasSuffix(command, " --instance") {
			return command
		}
		command, _, _ = strings.Cut(command, " --config")
		return command + " --instance " + s.Instance
	})
	text = usualFile.ReplaceAllString(text, "${1}"+literal(s.ConfigDir())+"/${2}")
	port := "PORT"
	if s.PostgresPort != 0 {
		port = strconv.Itoa(int(s.PostgresPort))
	}
	return localPsql.ReplaceAllString(text, "${1}psql -p "+port+" ${2}")
}

// RewriteAll is Rewrite for a text that does not pass through paxosctl, such as a line of the log.
func (s Site) RewriteAll(text string) string {
	if text = s.Rewrite(text); s.Instance == "" {
		return text
	}
	return operatorCommand.ReplaceAllString(text, "paxosctl --instance "+literal(s.Instance)+" ${1}")
}

// literal escapes a text for the template of a replacement.
func literal(text string) string { return strings.ReplaceAll(text, "$", "$$") }
