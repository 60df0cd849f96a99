# shellcheck shell=sh
# The reader of roster.env for everything that systemd does not start with it. deploy/install copies this file into
# `clean`, and rctl sends it with its SSH scripts, because a host may have no package yet, or an older one.

# load_settings FILE: exports the file's ROSTER_ and proxy variables, by the rules of EnvironmentFile= in systemd.exec(5).
load_settings() {
    [ -e "$1" ] || return 0
    assignments=$(LC_ALL=C awk -v quote="'" '
        # Moves a match at the start of the remaining text to `token`.
        function take(pattern) {
            if (!match(text, "^(" pattern ")")) return 0
            token = substr(text, 1, RLENGTH)
            text = substr(text, RLENGTH + 1)
            return 1
        }
        function double_quoted(    part) {
            while (text != "" && !take("\"")) {
                if (take("\\\\[\"\\\\`$]")) part = part substr(token, 2)
                else if (!take("\\\\\n") && take("[^\"]")) part = part token
            }
            return part
        }
        # Quotes and # are ordinary characters here.
        function unquoted(    part) {
            while (text != "" && !take("[ \t]*[\r\n]")) {
                if (take("\\\\[^\r\n]")) part = part substr(token, 2)
                else if (!take("\\\\[\r\n]") && take("[^\r\n]")) part = part token
            }
            return part
        }
        function value(    part) {
            while (take("[ \t]*[\"" quote "]")) {
                if (token ~ /"/) part = part double_quoted()
                else {
                    if (take("[^" quote "]+")) part = part token
                    take(quote)
                }
            }
            take("[ \t]+")
            return part unquoted()
        }
        { text = text $0 "\n" }
        END {
            while (text != "") {
                if (take("[ \t\r\n]+|[#;][^\r\n]*")) continue
                take("[^\r\n][^=\r\n]*")
                name = token
                if (!take("=")) continue
                sub(/[ \t]+$/, "", name)
                escaped = value()
                gsub(quote, quote "\"" quote "\"" quote, escaped)
                if (name ~ /^(ROSTER_[A-Za-z0-9_]*|(HTTPS?|NO)_PROXY)$/) print "export " name "=" quote escaped quote
            }
        }' < "$1") || return
    eval "$assignments"
}
