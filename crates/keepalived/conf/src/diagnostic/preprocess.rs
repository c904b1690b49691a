//! SF02xx: files, includes, definitions, sequences and conditions.

findings::family! {
    /// Files, includes, definitions, sequences and conditions.
    Preprocess {
        Unreadable = "SF0201" "unreadable":
            "The configuration file could not be read: it does not exist, permission is denied, or it is not a regular non-executable file. Keepalived exits with status 6 when started with such a file. Its -t prints a message and returns 0; Standfast's -t fails.";
        IncludeMissing = "SF0202" "include-missing":
            "An include names files that do not exist or cannot be read. A plain `include` continues without them. `includer`, `includem`, `includew`, `includeb` and `includea`, the include_check setting and the option -e make this an error: -t returns 6 and the daemon does not start.";
        IncludeLoop = "SF0203" "include-loop":
            "A file includes itself, directly or indirectly. Keepalived rereads it until it runs out of file descriptors; Standfast reads it once.";
        IncludeLimit = "SF0204" "include-limit":
            "Too many files are included, or includes are nested too deeply. Reading stops there.";
        IncludeCheck = "SF0205" "include-check":
            "include_check takes read, match, wildcard_match and brace_match, each with an optional + or - prefix. Any other word is ignored.";
        DefinitionSyntax = "SF0206" "definition-syntax":
            "The line looks like a definition, $NAME=VALUE, but is not valid. No space is allowed before the equals sign, and a name consists of letters, digits and underscores and does not start with a digit. The line is read as an ordinary line.";
        UndefinedName = "SF0207" "undefined-definition":
            "A $NAME or ${NAME} is used but not defined above, and is left unexpanded. Keepalived then reads the braces of ${NAME} as a block. A definition applies only to the lines after it. If you mean a shell variable in a script's command, put the command in double quotes or in a script file.";
        NotExpanded = "SF0208" "not-expanded":
            "A definition exists, but $NAME without braces is only expanded when white space, a comma, a closing parenthesis or the end of the line follows. Before any other character write ${NAME}.";
        Recursion = "SF0209" "recursive-definition":
            "A definition refers to itself, directly or indirectly. It is left unexpanded at that point.";
        MultiLine = "SF0210" "multi-line-use":
            "A multi-line definition is followed by text on the same line, which is not allowed. Keepalived leaves it unexpanded.";
        UnusedDefinition = "SF0211" "unused-definition":
            "A definition is never used. Its name may be misspelt where it should be used, or it is no longer needed.";
        RandomRange = "SF0212" "random-range":
            "${_RANDOM MIN MAX} takes two non-negative integers, the smaller first.";
        Sequence = "SF0213" "bad-sequence":
            "A ~SEQ, ~SEQx or ~LST is invalid, and the line is skipped. The valid forms are ~SEQ(NAME, [START, [STEP,]] END), ~LST(NAME, VALUE, …) and ~LST({NAME, …}, {VALUE, …}, …). The step must lead towards the end value, and ~SEQx cannot count below zero.";
        ExpansionLimit = "SF0214" "expansion-limit":
            "Definitions, sequences and repeated includes expand to too much text, or to thousands of unknown keywords, for example when definitions double each other. Reading stops there.";
        UnusedCondition = "SF0215" "empty-condition":
            "An @ has no configuration id. The id must follow it without a space. Without one the line is never read, or with @^ always read.";
        LongLine = "SF0216" "long-line":
            "A line is longer than 1022 characters. Keepalived splits it there and reads the rest as a new line. Standfast reads the whole line, so the two programs see different configurations.";
        Backslash = "SF0217" "stray-continuation":
            "A backslash at the end of a line continues the line only within a $NAME= definition. Elsewhere Keepalived treats it as part of the line. Standfast drops it, unless it ends an auth_pass or follows a single word.";
        LoopValues = "SF0218" "list-values":
            "The number of values in a ~LST tuple differs from the number of variables. Missing values are empty, and extra ones are ignored.";
        ShadowedName = "SF0219" "shadowed-definition":
            "A sequence uses a variable that is already defined. After the sequence, the definition keeps the last value of the sequence.";
        Limit = "SF0230" "limit-exceeded":
            "The configuration exceeds a limit: 64 MiB in all files, 2,000,000 words, 64 KiB in a line, or 10,000 errors. Reading stops: -t returns 4, the daemon does not start, and a reload is refused. Check that the file, and each file that it includes, is a configuration.";
    }
}
