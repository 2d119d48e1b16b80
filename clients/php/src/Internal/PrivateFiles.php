<?php

declare(strict_types=1);

namespace Spillgate\Internal;

/**
 * Numbers in files, in a temporary folder that only this user can enter.
 *
 * Whoever can write them can switch the limits off. So a folder that someone else has planted is not used.
 */
final class PrivateFiles
{
    /** A number is overwritten in one piece, so readers need no lock. */
    private const WIDTH = 16;
    private const FOLDER_MODE = 0040700;

    private readonly ?int $user;
    private readonly string $folder;

    public function __construct()
    {
        $this->user = function_exists('posix_geteuid') ? posix_geteuid() : self::quietly(self::ownerOfNewFiles(...));
        $this->folder = sys_get_temp_dir() . "/spillgate-php-$this->user";
    }

    public function areUsable(): bool
    {
        return (bool) self::quietly(fn () => (int) (file_exists($this->folder)
            ? $this->isPrivate() && is_writable($this->folder)
            : is_writable(dirname($this->folder))));
    }

    public function get(string $key): int
    {
        $path = "$this->folder/" . md5($key);
        return self::quietly(fn () => file_exists($path) && $this->isPrivate() ? self::number($path) : 0) ?? 0;
    }

    /** Returns the number before the change, or null if it can't be stored. */
    public function update(string $key, \Closure $change): ?int
    {
        return self::quietly(function () use ($key, $change): ?int {
            if (!file_exists($this->folder)) {
                mkdir($this->folder, 0700);
            }

            $path = "$this->folder/" . md5($key);
            $file = $this->isPrivate() ? fopen($path, 'c') : false;
            if (!$file || !flock($file, LOCK_EX)) {
                return null;
            }

            $before = self::number($path);
            $written = fwrite($file, str_pad((string) $change($before), self::WIDTH));
            fclose($file);
            return $written ? $before : null;
        });
    }

    private function isPrivate(): bool
    {
        clearstatcache();
        $status = lstat($this->folder);
        // the mask leaves out a set-group-ID bit, which a folder inherits
        return $status && $status['uid'] === $this->user && ($status['mode'] & ~02000) === self::FOLDER_MODE;
    }

    /** A corrupt file counts as 0. */
    private static function number(string $path): int
    {
        $text = (string) file_get_contents($path, length: self::WIDTH);
        return preg_match('/^\d+ +$/', $text) ? (int) $text : 0;
    }

    private static function ownerOfNewFiles(): ?int
    {
        $file = tmpfile();
        return $file ? fstat($file)['uid'] : null;
    }

    /** Keeps warnings, such as those of open_basedir, from the application's handler. */
    private static function quietly(\Closure $work): ?int
    {
        set_error_handler(fn () => true);
        try {
            return $work();
        } finally {
            restore_error_handler();
        }
    }
}
