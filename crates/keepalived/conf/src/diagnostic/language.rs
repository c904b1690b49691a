//! SF03xx: keywords, their arguments, and conflicts between them.

findings::family! {
    /// Keywords, their arguments, and conflicts between them.
    Language {
        UnknownKeyword = "SF0301" "unknown-keyword":
            "The word is not a keyword of this block. The line is ignored, along with any block that it opens. (Keepalived treats the end of an unknown block as the end of the enclosing block, and so loses the lines after it.)";
        MissingArgument = "SF0302" "missing-argument":
            "The keyword requires an argument. Keepalived exits immediately with status 2.";
        BadNumber = "SF0303" "bad-number":
            "The argument is not a number, or has extra characters after the number. The line is ignored and the default applies, unless the finding names the number that is used.";
        OutOfRange = "SF0304" "out-of-range":
            "The number is outside the range of the keyword. The line is ignored and the default applies.";
        BadBoolean = "SF0305" "bad-boolean":
            "The argument is not one of on, off, true, false, yes, no, in lower case. The line is ignored.";
        UnknownWord = "SF0306" "unknown-word":
            "The argument is not one of the values that the keyword accepts.";
        BadAddress = "SF0307" "bad-address":
            "The argument is not an IP address, or has the wrong address family. The line is ignored. Host names are not resolved.";
        TooLong = "SF0308" "too-long":
            "The value is too long. For example, the name of an interface or a process has at most 15 bytes.";
        Deprecated = "SF0309" "deprecated-keyword":
            "The keyword still works, but has been replaced by another.";
        DuplicateName = "SF0310" "duplicate-name":
            "Two blocks of one kind have the same name. The second is ignored.";
        UnknownName = "SF0311" "unknown-name":
            "This name is not defined. The reference is ignored, so the item is not tracked.";
        DefinedLater = "SF0312" "defined-later":
            "The name is defined further down. Keepalived reads from top to bottom and ignores forward references, so the item is not tracked. Move the definition up.";
        Incomplete = "SF0313" "incomplete-block":
            "The block lacks a required setting, so the whole block is ignored.";
        Conflict = "SF0314" "conflicting-settings":
            "Two settings are mutually exclusive. One of them is ignored.";
        Strict = "SF0315" "strict-mode":
            "The setting conflicts with vrrp_strict, which overrides it.";
        NoEffect = "SF0316" "no-effect":
            "This setting has no effect.";
        Rounded = "SF0317" "rounded":
            "The value is more precise than the protocol or the kernel supports, and is rounded.";
        UnknownOption = "SF0318" "unknown-option":
            "The word is not a valid option on this line. It is ignored.";
        DuplicateEntry = "SF0319" "duplicate-entry":
            "The same item is listed twice. The second is ignored. Adverts still list a virtual address as often as it is written, because Keepalived 2.2.7 expects that, so change such a list on all nodes at once.";
        FamilyMismatch = "SF0320" "family-mismatch":
            "IPv4 and IPv6 are mixed where only one family is allowed. The first address determines the family. List addresses of the other family under virtual_ipaddress_excluded or in a separate instance.";
        PasswordTruncated = "SF0321" "password-truncated":
            "Only the first 8 bytes of auth_pass are used, because that is all that fits in a packet. Passwords that share these bytes are equal. Outside double quotes, the password ends before a # or !, even after a backslash.";
        BadCommand = "SF0324" "bad-command":
            "The command cannot be split into words because a quote in it is not closed.";
        ExtraWords = "SF0325" "extra-words":
            "The keyword has more arguments than it takes. The extra ones are ignored, except route options after a nexthop: only Keepalived ignores those.";
        DuplicateVrid = "SF0326" "duplicate-vrid":
            "Two instances of one address family have the same virtual router id on the same interface, so their adverts are indistinguishable. The second stays in FAULT.";
        DefaultUsed = "SF0327" "default-used":
            "An important setting is missing, and its default is rarely what you want.";
        BadSyntax = "SF0328" "bad-line":
            "The line does not match the syntax of this block. It is ignored.";
        AssignedPriority = "SF0329" "rule-without-priority":
            "A rule without a priority is assigned one, counting down from 16384. Set the priority explicitly, because the order of rules determines their effect.";
        MatchesStatusLine = "SF0330" "regex-matches-status-line":
            "A regex that does not match the response body is also matched against the status line and the headers. This one matches 200 OK, so the check does not depend on the body.";
    }
}
